"""The API server, the controller manager and the scheduler, as processes on the loopback address.

There is no kubelet, so no container runs. `docs/operations/kubernetes-datastore.md` has the
same options.
"""

import json
import secrets
import shutil
import ssl
import subprocess
from collections.abc import Sequence
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from threading import get_ident
from typing import Any, Self

import trustme
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from consensual.testing.free_ports import free_url
from tests.system.etcd.nodes import wait_for

PROGRAMS = 'kube-apiserver', 'kube-controller-manager', 'kube-scheduler', 'etcdctl'

START_TIMEOUT = 180.0
"""Seconds until the API server must be ready."""


def missing_programs() -> list[str]:
    """Return the programs that the run needs, and that are not in PATH."""
    return [name for name in PROGRAMS if shutil.which(name) is None]


class ControlPlane:
    """As a context manager, it starts the programs, and kills them at the end.

    folder: for keys and logs.
    endpoints: the gRPC addresses of the store.
    """

    def __init__(self, folder: Path, endpoints: Sequence[str]) -> None:
        self.folder = folder
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._endpoints = endpoints
        self._connections: dict[int, HTTPSConnection] = {}  # one for each thread
        self._port = free_url().port or 0
        self._token = secrets.token_hex()
        self._authority = trustme.CA()
        self._context = ssl.create_default_context()
        self._authority.configure_trust(self._context)

    def __enter__(self) -> Self:
        self._write_files()
        try:
            self._start_api_server()
            wait_for('the API server', self._is_ready, START_TIMEOUT)
            options = '--kubeconfig=kubeconfig', '--secure-port=0'
            self._start('kube-controller-manager', *options)
            self._start('kube-scheduler', *options)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for connection in self._connections.values():
            connection.close()
        for process in self.processes.values():
            process.kill()
            process.wait()

    def _write_files(self) -> None:
        folder = self.folder
        self._authority.cert_pem.write_to_path(folder / 'ca.pem')
        certificate = self._authority.issue_cert('127.0.0.1')
        certificate.private_key_and_cert_chain_pem.write_to_path(folder / 'server.pem')
        key = rsa.generate_private_key(public_exponent=65537, key_size=2048).private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.TraditionalOpenSSL,
            serialization.NoEncryption(),
        )
        (folder / 'accounts.key').write_bytes(key)
        (folder / 'tokens.csv').write_text(f'{self._token},admin,admin,system:masters\n')
        cluster = {'server': f'https://127.0.0.1:{self._port}', 'certificate-authority': 'ca.pem'}
        config = {
            'apiVersion': 'v1',
            'kind': 'Config',
            'clusters': [{'name': 'test', 'cluster': cluster}],
            'users': [{'name': 'admin', 'user': {'token': self._token}}],
            'contexts': [{'name': 'test', 'context': {'cluster': 'test', 'user': 'admin'}}],
            'current-context': 'test',
        }
        (folder / 'kubeconfig').write_text(json.dumps(config))

    def _start_api_server(self) -> None:
        self._start(
            'kube-apiserver',
            '--etcd-servers=' + ','.join(f'http://{each}' for each in self._endpoints),
            '--etcd-compaction-interval=1m',
            '--bind-address=127.0.0.1',
            '--advertise-address=127.0.0.1',
            '--endpoint-reconciler-type=none',  # it does not accept the loopback address
            f'--secure-port={self._port}',
            '--tls-cert-file=server.pem',
            '--tls-private-key-file=server.pem',
            '--token-auth-file=tokens.csv',
            '--authorization-mode=RBAC',
            '--service-cluster-ip-range=10.96.0.0/24',
            '--service-account-issuer=https://127.0.0.1',
            '--service-account-key-file=accounts.key',
            '--service-account-signing-key-file=accounts.key',
        )

    def _start(self, name: str, *options: str) -> None:
        with (self.folder / f'{name}.log').open('wb') as log:
            self.processes[name] = subprocess.Popen(
                [name, *options], stdout=log, stderr=log, cwd=self.folder
            )

    def _is_ready(self) -> bool:
        if self.processes['kube-apiserver'].poll() is not None:
            raise ChildProcessError(f'the API server has ended: see its log in {self.folder}')
        return self.ask('GET', '/readyz')[0] == 200

    def connect(self) -> HTTPSConnection:
        """Return a new connection to the API server."""
        return HTTPSConnection('127.0.0.1', self._port, timeout=90, context=self._context)

    def send(self, connection: HTTPSConnection, method: str, path: str, body: Any = None) -> None:
        """Send a request to the API server. Raises `OSError`."""
        kind = 'application/merge-patch+json' if method == 'PATCH' else 'application/json'
        headers = {'Authorization': f'Bearer {self._token}', 'Content-Type': kind}
        data = None if body is None else json.dumps(body).encode()
        connection.request(method, path, data, headers)

    def ask(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """Return the status and the body of the answer to a request. The status 0 is for none."""
        connection = self._connections.get(get_ident()) or self.connect()
        self._connections[get_ident()] = connection
        try:
            self.send(connection, method, path, body)
            response = connection.getresponse()
            text = response.read().decode()
        except (OSError, HTTPException) as error:
            connection.close()  # the next request opens it again
            return 0, repr(error)
        return response.status, json.loads(text) if text.startswith('{') else text
