"""The tests need a secure cluster and two databases. ops/test/conformance starts them and sets the environment."""

import os
import subprocess
import time

import pytest

import mortise

TOKEN = os.environ["TEST_TOKEN"]
ROUNDS = int(os.environ["TEST_ROUNDS"])  # of the tests with random interruptions
NO_CERT = {"cert_file": None, "key_file": None}
NEVER_EXPIRES = 600  # a TTL with which only the client can free a lock during a test


def force_release(name):
    command = [os.environ["MORTISE_BIN"], "lock", "release", name, "--force", "--reason", "test", "--yes"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def disconnect(client):
    """End a client's connections, as the gateways do when its token expires."""
    driver = client._driver
    driver.post(driver._connections.clear)


def eventually(condition):
    until = time.monotonic() + 40
    while not condition():
        assert time.monotonic() < until
        time.sleep(0.02)


@pytest.fixture
def name(request):
    return f"python/{request.node.name}"


@pytest.fixture
def connect():
    clients = []

    def connect(**options):
        clients.append(mortise.Client.from_env(**options))
        return clients[-1]

    yield connect
    for client in clients:
        client.close()


@pytest.fixture
def a(connect):
    return connect(name="a", ttl=NEVER_EXPIRES)


@pytest.fixture
def b(connect):
    return connect(name="b", ttl=NEVER_EXPIRES)
