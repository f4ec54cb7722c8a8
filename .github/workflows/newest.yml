# Tests weekly with the newest versions of all dependencies, which requirements-lock.txt does not name yet.
name: Newest versions
on:
  schedule:
    - cron: '17 4 * * 1'
  workflow_dispatch:
permissions:
  contents: read
jobs:
  tests:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: '3.x'
      - run: python .ci/environment.py --renew
      - run: ./run-tests.sh
        env:
          PYTHON: python
      - run: ./run-tests.sh --more
        env:
          PYTHON: python
      - run: .venv/bin/python -m pytest -p tests.on_uvloop tests/unit/raft/node --numprocesses 8
