name: CI
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
env:
  CONSENSUAL_REQUIRE_HISTORY: '1' # without the commit of an earlier release, a test fails
jobs:
  tests:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        python: ['3.11', '3.12', '3.13', '3.14', '3.15']
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          fetch-depth: 0 # tests run the code of the previous release
      # Some tests run a cluster on two versions of Python.
      - uses: actions/setup-python@v7
        id: other
        if: matrix.python == '3.11'
        with:
          python-version: '3.15'
      - run: python -m pip install -r requirements-tests.txt -c .ci/requirements-lock.txt
        if: matrix.python == '3.11'
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
          cache: pip
          cache-dependency-path: '**/requirements*.txt'
      # `--more` runs the property tests and the simulations with further checks, so they run only there.
      - run: >-
          ./run-tests.sh -m 'not (long or more or hypothesis or simulated)'
          --numprocesses=auto --dist=worksteal
        env:
          PYTHON: python
      - run: ./run-tests.sh --more
        env:
          CONSENSUAL_OTHER_PYTHON: ${{ steps.other.outputs.python-path }}
          PYTHON: python
      - run: python .ci/oldest.py
        if: matrix.python == '3.11'
      - run: >-
          .venv/bin/python -m pytest -p tests.with_eager_tasks -m 'not long' --override-ini consensual_check_commands=false
          tests/unit/raft/node/lifecycle tests/unit/raft/node/processors tests/unit/raft/node/reads
        if: matrix.python == '3.15'
  other-builds:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
      - run: python3 .ci/platforms.py --no-skip oldest-python free-threaded
  django:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
      # The job `tests` skips this file, because the lock file has Django 5.
      - run: python3 .ci/platforms.py --no-skip newest -- tests/system/frameworks/test_django_tasks.py
  other-systems:
    runs-on: ${{ matrix.system }}
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        system: [windows-latest, macos-latest]
        python: ['3.11', '3.15']
    env:
      PYTHON: python
    defaults:
      run:
        shell: pwsh
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
          cache: pip
          cache-dependency-path: '**/requirements*.txt'
      - run: ./run-demo.ps1
      - run: ./run-tests.ps1
      - run: >-
          ./run-tests.ps1
          tests/integration/processes/test_documented_program.py
          tests/integration/processes/test_every_system.py
