#!/usr/bin/env bash
# Runs everything that decides whether a change is right:
# ./run-tests.sh [--docker] [--more | --long] [pytest arguments]
# --more runs the slower tests that are left out otherwise, and draws more examples.
# --long runs all tests, and draws other examples in every run.
# run-tests.ps1 is its twin: a step that is added here is added there.
set -euo pipefail
cd "$(dirname "$0")"

if [[ "${1:-}" == --docker ]]; then
    shift
    exec docker compose --file docker-compose.yml run --build --rm test "$@"
fi

selection=(-m "not long and not more")
if [[ "${1:-}" == --more ]]; then
    selection=(-m "(more or hypothesis) and not long" --hypothesis-profile more)
    shift
elif [[ "${1:-}" == --long ]]; then
    selection=(--hypothesis-profile long)
    shift
fi

"${PYTHON:-python3}" .ci/environment.py requirements-tests.txt
export PATH="$PWD/.venv/bin:$PATH"
# keep compiled files, so that each process that a test starts does not compile the package again
export PYTHONDONTWRITEBYTECODE=

echo "== lint"
ruff check .
ruff format --check .
echo "== types"
mypy
echo "== import contracts"
lint-imports
echo "== tests"
if [[ $# -gt 0 ]]; then
    exec python -m pytest ${selection[@]+"${selection[@]}"} "$@"
fi
# many tests wait for timers, so one more of them runs at a time than there are processors
export PYTEST_XDIST_AUTO_NUM_WORKERS=$(($(getconf _NPROCESSORS_ONLN) + 1))
# tests that kill and stop real processes run by themselves; they run even if the others failed
alone=(tests/integration/processes tests/system/crashes tests/system/clients)
status=0
python -m pytest ${selection[@]+"${selection[@]}"} --numprocesses auto --dist worksteal "${alone[@]/#/--ignore=}" || status=$?
python -m pytest ${selection[@]+"${selection[@]}"} "${alone[@]}" || status=$?
exit "$status"
