"""Free ports of this host, for servers under test."""

import os
import socket
from itertools import count

from yarl import URL

FIRST_PORT, LAST_PORT = 20_000, 32_767
"""The range of ports. It is below the ports that operating systems choose for outgoing connections.
Otherwise such a connection could take the port of a server while the server is restarted."""

# Processes with similar ids, such as the workers of a test run, start at distant ports. Otherwise
# two processes could choose the same port before either has opened it. The factor is about the size
# of the range divided by the golden ratio, which spreads consecutive ids best.
_numbers = count(os.getpid() * 7891)


def free_url(scheme: str = 'http') -> URL:
    """Return a URL of this host with a free port.

    A later call returns another port, until all ports of the range were returned.

    Raises `OSError` when all ports of the range are in use.
    """
    for _ in range(FIRST_PORT, LAST_PORT + 1):
        port = FIRST_PORT + next(_numbers) % (LAST_PORT + 1 - FIRST_PORT)
        try:
            socket.create_server(('127.0.0.1', port)).close()
        except OSError:  # the port is in use
            continue
        return URL.build(scheme=scheme, host='127.0.0.1', port=port)
    raise OSError(f'all ports from {FIRST_PORT} to {LAST_PORT} are in use')
