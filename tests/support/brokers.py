"""Message brokers as processes that listen on 127.0.0.1, and keep their data in memory."""

import os
import shutil
import socket
import subprocess
import time
from pathlib import Path
from typing import Self

import pytest

from consensual.testing.free_ports import free_url


class Broker:
    """Runs 'redis-server' or 'mosquitto' during a `with` block. Skips the test without it."""

    def __init__(self, program: str, folder: Path) -> None:
        self.port = free_url().port
        path = shutil.which(program, path=os.pathsep.join([*os.get_exec_path(), '/usr/sbin']))
        if path is None:
            pytest.skip(f'{program} is not installed')
        self._folder = folder
        if program == 'mosquitto':
            settings = f'listener {self.port} 127.0.0.1\nallow_anonymous true\nlog_dest none\n'
            (folder / 'mosquitto.conf').write_text(settings)
            self._command = [path, '-c', 'mosquitto.conf']
        else:
            self._command = [path, '--bind', '127.0.0.1', '--save', '', '--port', str(self.port)]

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        self._process = subprocess.Popen(self._command, cwd=self._folder, stdout=subprocess.DEVNULL)
        for _ in range(600):
            with socket.socket() as probe:
                if probe.connect_ex(('127.0.0.1', self.port)) == 0:
                    return
            time.sleep(0.05)
        self.stop()
        pytest.fail('the broker does not accept connections')

    def stop(self) -> None:
        self._process.kill()
        self._process.wait()
