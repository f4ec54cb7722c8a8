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
      - run: ./run-tests.sh
        env:
          PYTHON: python
      - run: ./run-tests.sh --more
        env:
          CONSENSUAL_OTHER_PYTHON: ${{ steps.other.outputs.python-path }}
          PYTHON: python
      - run: >-
          .venv/bin/python -m pytest -p tests.with_eager_tasks -m 'not long' --override-ini consensual_check_commands=false
          tests/unit/raft/node/lifecycle tests/unit/raft/node/processors tests/unit/raft/node/reads
        if: matrix.python == '3.15'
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
