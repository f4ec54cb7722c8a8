"""A webhook service for several tenants. As a program, it is a worker on a `BlockingClient`.

    python -m tests.integration.processes.webhooks FOLDER URL...

A tenant's endpoint is down while FOLDER has a file with the tenant's name.
"""

import os
import sys
from dataclasses import dataclass, field
from pathlib import Path

from consensual import BlockingClient
from consensual.collections import FailJob, Queue, Retry


@dataclass
class Hook:
    tenant: str
    name: str


@dataclass
class Service:
    hooks: Queue[Hook] = field(default_factory=Queue[Hook])
    mails: Queue[str] = field(default_factory=Queue[str])


def main(folder: str, *urls: str) -> None:
    def send(hook: Hook) -> None:
        if Path(folder, hook.tenant).exists():
            raise FailJob('410') if hook.name == 'failed' else ConnectionError('503')
        os.write(1, f'sent {hook.tenant} {hook.name}\n'.encode())  # one write for each thread

    with BlockingClient(urls, timeout=120) as client:
        client.object(Service).hooks.work(send, concurrency=4, retry=Retry(delay=3000), ttl=600)


if __name__ == '__main__':
    main(*sys.argv[1:])
