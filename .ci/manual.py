"""Build the manual with its API reference, and open it in a browser: `python .ci/manual.py`.

The site is rebuilt whenever a page changes. With `--build`, only write it to `build/site`. Other
arguments go to Zensical, such as `--dev-addr 127.0.0.1:8080`.

Works on every operating system, and needs only the standard library.
"""

import os
import subprocess
import sys

from environment import ROOT, VENV, install, python_of
from run_tests import VARIABLES


def main(arguments: list[str]) -> int:
    """Install what the site needs, and run Zensical; return its exit status."""
    install('.ci/requirements-docs.txt')
    if arguments[:1] == ['--build']:
        command = 'build', '--strict', *arguments[1:]
    else:
        command = 'serve', '--open', *arguments
    variables = os.environ | VARIABLES  # ruff must be on the path, to format the signatures
    variables['PYTHONPATH'] = str(ROOT / '.ci')  # for the extension in site_links.py
    zensical = python_of(VENV), '-m', 'zensical', *command
    return subprocess.run(zensical, cwd=ROOT, env=variables, check=False).returncode


if __name__ == '__main__':
    try:
        sys.exit(main(sys.argv[1:]))
    except subprocess.CalledProcessError as error:
        sys.exit(error.returncode)  # the command has already printed the reason
    except KeyboardInterrupt:
        sys.exit(130)
