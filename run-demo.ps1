# .\run-demo.ps1 [FILE], .\run-demo.ps1 --web
# The twin of run-demo.sh, which describes the demo.
$ErrorActionPreference = 'Stop'
$PSNativeCommandUseErrorActionPreference = $false # the script reads the exit status itself

$isPosix = $IsLinux -or $IsMacOS # Windows PowerShell has neither variable
$python = if ($env:PYTHON) { $env:PYTHON } elseif ($isPosix) { 'python3' } else { 'python' }
& $python "$PSScriptRoot/.ci/environment.py" .ci/requirements-demo.txt
if ($LASTEXITCODE -ne 0) {
    exit $LASTEXITCODE
}

$given = @($args)
if ($given.Count -gt 0 -and $given[0] -notlike '--*') {
    $given = @('--input') + $given
}
$python = if ($isPosix) { '.venv/bin/python' } else { '.venv/Scripts/python.exe' }
$previous = $env:PYTHONPATH # a script shares its environment with the shell that runs it
try {
    $env:PYTHONPATH = (@($PSScriptRoot, $previous) -ne $null) -join [IO.Path]::PathSeparator
    & "$PSScriptRoot/$python" -m consensual demo @given
    exit $LASTEXITCODE
} finally {
    $env:PYTHONPATH = $previous
}
