"""Tests of the Flask and FastAPI applications. Each test has an empty node of its own."""

import socket
from collections.abc import Iterator

import fastapi_orders
import flask_orders
import pytest
from fastapi.testclient import TestClient
from flask.testing import FlaskClient
from orders import Orders

from consensual import BlockingCluster
from consensual.http import BlockingClient


@pytest.fixture
def node() -> Iterator[str]:
    with socket.create_server(('127.0.0.1', 0)) as server:
        url = f'http://127.0.0.1:{server.getsockname()[1]}'  # a free port
    with BlockingCluster(url, peers=[url], state=Orders(), data=None):
        yield url


@pytest.fixture
def flask(node: str) -> Iterator[FlaskClient]:
    with BlockingClient([node]) as client:
        yield flask_orders.create_app(client).test_client()


@pytest.fixture
def fastapi(node: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[TestClient]:
    monkeypatch.setenv('NODES', node)
    with TestClient(fastapi_orders.app) as browser:  # runs the lifespan
        yield browser


def test_flask_numbers_the_orders(flask: FlaskClient) -> None:
    assert flask.post('/add').text == '1'
    assert flask.post('/add').text == '2'


def test_flask_counts_the_orders(flask: FlaskClient) -> None:
    flask.post('/add')
    assert flask.get('/count').text == '1'


def test_fastapi_numbers_the_orders(fastapi: TestClient) -> None:
    assert fastapi.post('/add').text == '1'
    assert fastapi.post('/add').text == '2'


def test_fastapi_counts_the_orders(fastapi: TestClient) -> None:
    fastapi.post('/add')
    assert fastapi.get('/count').text == '1'
