# Runs everything that decides whether a change is right:
# .\run-tests.ps1 [--docker] [--more | --long] [pytest arguments]
# --more runs the slower tests that are left out otherwise, and draws more examples.
# --long runs all tests, and draws other examples in every run.
# run-tests.sh is its twin: a step that is added here is added there.
$ErrorActionPreference = 'Stop'
$PSNativeCommandUseErrorActionPreference = $false # the script reads the exit status itself

function Assert-Success {
    if ($LASTEXITCODE -ne 0) { exit $LASTEXITCODE }
}

$given = @($args)
$variables = @{} # PowerShell has one environment for a script and the session that calls it
foreach ($name in 'PATH', 'PYTHONDONTWRITEBYTECODE', 'PYTEST_XDIST_AUTO_NUM_WORKERS') {
    $variables[$name] = [Environment]::GetEnvironmentVariable($name)
}
Push-Location -LiteralPath $PSScriptRoot
try {
    if ($given.Count -gt 0 -and $given[0] -eq '--docker') {
        $given = @($given | Select-Object -Skip 1)
        docker compose --file docker-compose.yml run --build --rm test @given
        exit $LASTEXITCODE
    }

    $selection = @('-m', 'not long and not more')
    if ($given.Count -gt 0 -and $given[0] -eq '--more') {
        $selection = @('-m', '(more or hypothesis) and not long', '--hypothesis-profile', 'more')
        $given = @($given | Select-Object -Skip 1)
    } elseif ($given.Count -gt 0 -and $given[0] -eq '--long') {
        $selection = @('--hypothesis-profile', 'long')
        $given = @($given | Select-Object -Skip 1)
    }

    $python, $programs = if ($IsLinux -or $IsMacOS) { 'python3', 'bin' } else { 'python', 'Scripts' }
    if ($env:PYTHON) { $python = $env:PYTHON }
    & $python .ci/environment.py requirements-tests.txt
    Assert-Success
    $env:PATH = "$PSScriptRoot/.venv/$programs" + [IO.Path]::PathSeparator + $env:PATH
    # keep compiled files, so that each process that a test starts does not compile the package again
    $env:PYTHONDONTWRITEBYTECODE = ''

    Write-Output '== lint'
    ruff check .
    Assert-Success
    ruff format --check .
    Assert-Success
    Write-Output '== types'
    mypy
    Assert-Success
    Write-Output '== import contracts'
    lint-imports
    Assert-Success
    Write-Output '== tests'
    if ($given.Count -gt 0) {
        python -m pytest @selection @given
        exit $LASTEXITCODE
    }
    # many tests wait for timers, so one more of them runs at a time than there are processors
    $env:PYTEST_XDIST_AUTO_NUM_WORKERS = [Environment]::ProcessorCount + 1
    # tests that kill and stop real processes run by themselves; they run even if the others failed
    $alone = @('tests/integration/processes', 'tests/system/crashes', 'tests/system/clients')
    $ignored = @($alone | ForEach-Object { "--ignore=$_" })
    $status = 0
    python -m pytest @selection --numprocesses auto --dist worksteal @ignored
    if ($LASTEXITCODE -ne 0) { $status = $LASTEXITCODE }
    python -m pytest @selection @alone
    if ($LASTEXITCODE -ne 0) { $status = $LASTEXITCODE }
    exit $status
} finally {
    Pop-Location
    foreach ($name in $variables.Keys) {
        Set-Item "env:$name" $variables[$name] # $null removes a variable
    }
}
