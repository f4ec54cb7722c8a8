# .\run-tests.ps1 [--docker] [--more | --long] [--turn=NUMBER | --turn=all] [pytest arguments]
# The twin of run-tests.sh, which describes the options.
$ErrorActionPreference = 'Stop'
$PSNativeCommandUseErrorActionPreference = $false # the script reads the exit status itself

$given = @($args)
Push-Location -LiteralPath $PSScriptRoot
try {
    if ($given.Count -gt 0 -and $given[0] -eq '--docker') {
        $given = @($given | Select-Object -Skip 1)
        docker compose --file docker-compose.yml run --build --rm test @given
    } else {
        $python = if ($env:PYTHON) { $env:PYTHON } elseif ($IsLinux -or $IsMacOS) { 'python3' } else { 'python' }
        & $python .ci/run_tests.py @given
    }
    exit $LASTEXITCODE
} finally {
    Pop-Location
}
