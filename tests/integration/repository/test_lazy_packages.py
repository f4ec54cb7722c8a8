"""Packages that import their names lazily behave like other packages."""

import subprocess
import sys

import pytest

import consensual.http


@pytest.mark.more
@pytest.mark.parametrize(
    ('package', 'name'),
    [
        ('consensual.http', 'consensual.http.client.ClientClosed'),
        ('consensual.http', 'consensual.raft.Node'),
        ('consensual.machines', 'consensual.machines.lock.Lock'),
    ],
)
def test_submodules_are_attributes_of_their_packages(package: str, name: str) -> None:
    """In a new process, in which nothing else has imported them."""
    subprocess.run([sys.executable, '-c', f'import {package}; {name}'], check=True, timeout=60)


@pytest.mark.parametrize('name', ['colour', 'client.Client', '__main__'])
def test_other_names_are_not_attributes_of_a_package(name: str) -> None:
    assert not hasattr(consensual, name)
    assert not hasattr(consensual.http, name)
