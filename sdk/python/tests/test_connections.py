"""Both clients against a peer that is slow, fails or is not a gateway."""

import asyncio
import json
import socket
import ssl
import struct
import threading
from contextlib import contextmanager, suppress
from unittest import mock

import pytest

import mortise
from mortise import _connections, _http, _network, _options
from mortise._core.scheduler import Flag

FREE = {"holders": [], "waiters": 0, "limit": 0, "delayed_ms": 0}


def response(body, status=200, headers="Mortise-Cluster-Id: 1\r\n"):
    text = json.dumps(body)
    head = f"HTTP/1.1 {status} X\r\nContent-Type: application/json\r\nContent-Length: {len(text)}\r\n{headers}\r\n"
    return (head + text).encode()


def codec(url="http://10.0.0.1"):
    (endpoint,) = _options.config([url], {}).endpoints
    return _http.Codec(mock.Mock(gateway=mock.Mock(endpoint=endpoint), method="List", fields={}, cluster_id=""), "")


@contextmanager
def peer(*replies, on_line=lambda _: None):
    """Yield the URL of a server that sends one reply per connection, and then resets it."""

    def serve():
        with suppress(OSError):
            for reply in replies:
                with listener.accept()[0] as connection, connection.makefile("rb") as request:
                    while line := request.readline().strip():
                        on_line(line.decode())
                    connection.sendall(reply)
                    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield f"http://127.0.0.1:{listener.getsockname()[1]}"


def describe_blocking(url):
    with mortise.Client([url], request_timeout=60) as client:
        return client.describe("a")


def describe_asyncio(url):
    async def main():
        async with mortise.AsyncClient([url], request_timeout=60) as client:
            return await client.describe("a")

    return asyncio.run(main())


@pytest.mark.parametrize("describe", [describe_blocking, describe_asyncio])
def test_call_outlasts_resets_and_the_errors_of_a_proxy(describe):
    failures = (b"", response(FREE)[:-1], b"SSH-2.0-other\r\n", response({"message": "no upstream"}, 502, ""))
    with peer(*failures, *[response(FREE)] * 20) as url:
        assert describe(url).holders == ()


@pytest.mark.parametrize("body", [{"message": "slow down"}, {"error": "slow down"}, {"error": {"reason": "slow down"}}])
def test_error_of_a_proxy_is_quoted(body):
    pytest.raises(ValueError, codec().feed, response(body, 429, "")).match("status 429 .* down")


@pytest.mark.parametrize("describe", [describe_blocking, describe_asyncio])
def test_proxy_with_a_path_prefix_and_its_own_headers(describe):
    lines = []
    headers = f"MORTISE-CLUSTER-ID: 1\r\nVia: a\r\nVia: b\r\nSet-Cookie: {'x' * 20_000}\r\n"
    reply = response(FREE, 200, headers).replace(b"application/json", b"Application/JSON; charset=utf-8")
    with peer(*[reply] * 20, on_line=lines.append) as url:
        assert describe(url.upper() + "/Locks/").holders == ()
    assert lines[0].startswith("GET /Locks/v1/LockService/Describe?")
    assert "Accept-Encoding: identity" in lines


@pytest.mark.parametrize(
    ("url", "host", "server_name"),
    [
        ("http://app_mortise_1:80", "app_mortise_1", "app_mortise_1"),
        ("https://mortise.svc./locks", "mortise.svc.", "mortise.svc"),
        ("https://[::1]:80", "[::1]:80", "::1"),
    ],
)
def test_host_and_server_name(url, host, server_name):
    assert f"\r\nHost: {host}\r\n".encode() in codec(url).request
    assert _options.config([url], {}).endpoints[0].server_name == server_name


@pytest.mark.parametrize(
    "url", ["http://u:secret@a", "http://a?secret", "http://a/#secret", "http://a:0", "http://a b"]
)
def test_invalid_endpoint(url):
    assert "secret" not in str(pytest.raises(mortise.InvalidError, mortise.Client, [url]).value)


def test_token_over_plaintext_needs_the_option(monkeypatch):
    def connect(**options):
        return mortise.Client.from_env(["http://mesh"], token="t", ca_file=None, cert_file=None, **options)

    pytest.raises(mortise.InvalidError, connect).match("allow_plaintext_token")
    connect(allow_plaintext_token=True)
    monkeypatch.setenv("MORTISE_ALLOW_PLAINTEXT_TOKEN", "1")
    connect()
    monkeypatch.setenv("MORTISE_ALLOW_PLAINTEXT_TOKEN", "yes")
    pytest.raises(mortise.InvalidError, connect).match("must be true")


@pytest.mark.parametrize(
    ("data", "reusable"),
    [
        (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}", True),
        (b"HTTP/1.1 200\r\nTransfer-Encoding: chunked\r\n\r\n1;x\r\n{\r\n1\r\n}\r\n0\r\nA: b\r\n\r\n", True),
        (b"HTTP/1.1 200 OK\r\nConnection: close\r\nConnection: x\r\nContent-Length: 2\r\n\r\n{}", False),
        (b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\n{}", False),
        (b"HTTP/1.1 200 OK\r\n\r\n{}", False),
    ],
)
def test_responses_of_proxies_in_any_fragments(data, reusable):
    decoder = codec()
    *incomplete, last = [decoder.feed(bytes([byte])) for byte in data]
    assert not any(incomplete)
    assert (last or decoder.feed(b"")).body == {}
    assert decoder.reusable == reusable


def test_interim_responses_are_skipped():
    assert codec().feed(b"HTTP/1.1 103 Early Hints\r\nLink: <a>\r\n\r\n" + response(FREE)).body == FREE


def test_endless_response_does_not_occupy_the_thread():
    chunks = mock.Mock(spec=socket.socket, send=len)
    chunks.recv.side_effect = [b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n", *[b"1\r\nx\r\n"] * 100]
    steps = _connections._converse(_connections._Exchange(mock.Mock(), chunks), codec(), None)
    for count in range(10):
        next(steps)
        assert chunks.recv.call_count == count


def test_request_that_needs_many_writes_over_tls(a, name):
    sizes, send = [], ssl.SSLSocket.send

    def send_part(connection, data):
        sizes.append(len(data))
        if len(sizes) % 2:
            raise ssl.SSLWantWriteError
        return send(connection, data[:50])

    with mock.patch.object(ssl.SSLSocket, "send", send_part):
        a.lock(name, value="v" * 200)
    assert len(sizes) > 10
    assert a.describe(name).holders[0].value == "v" * 200


def test_lookup_that_hangs_delays_no_other_endpoint():
    answer = threading.Event()
    with (
        mock.patch.object(socket, "getaddrinfo", lambda *_, **__: answer.wait() and []),
        peer(*[response(FREE)] * 20) as url,
        mortise.Client(["http://slow.invalid:1", url], request_timeout=60) as client,
    ):
        assert client.describe("a").holders == ()
        answer.set()


@pytest.mark.parametrize("kind", [mortise.Client, mortise.AsyncClient])
def test_attempt_that_outlives_its_call_times_out_and_breaks_no_gateway(kind):
    async def abandon_attempt(engine):
        failover = engine.transport.failover
        failover.timing.timeout = 0.01
        failover.prefer(failover.ring[0])
        attempt = engine.transport.send(failover.preferred, "Describe", {}, Flag())
        await engine.wait(attempt.finished)
        return attempt.broken, failover.preferred

    async def run_async(client):
        async with client:
            return await client._driver.run(abandon_attempt)

    with socket.create_server(("127.0.0.1", 0)) as silent:
        client = kind([f"http://127.0.0.1:{silent.getsockname()[1]}"])
        if kind is mortise.AsyncClient:
            assert asyncio.run(run_async(client)) == (False, None)
        else:
            with client:
                assert client._driver.run(abandon_attempt) == (False, None)


class Pool:
    """The pool of a client with one address, whose first gateway is preferred."""

    def __init__(self):
        self.engine = _network.new_engine(_options.config(["http://10.0.0.1"], {}))
        self.failover, self.closed = self.engine.transport.failover, []
        self.failover.prefer(self.failover.ring[0])
        self.pool = _network.Pool(self.failover, self.closed.append)

    def attempt(self, now, method="Acquire", gateway=0):
        self.engine.scheduler.now = now
        return self.engine.transport.send(self.failover.ring[gateway], method, {}, Flag())

    def put(self, connection, now, *request):
        self.pool.put(self.attempt(now, *request), connection, now)

    def take(self, now, *request):
        return self.pool.take(self.attempt(now, *request))


def test_pool_closes_connections_before_a_gateway_would():
    pool = Pool()
    pool.put("old", 0)
    pool.put("recent", 100)
    assert (pool.take(119), pool.take(119), pool.closed) == ("recent", None, ["old"])


def test_pool_keeps_the_connections_of_polls_that_end_together():
    pool = Pool()
    for connection in range(100):
        pool.put(connection, 0)
    assert ([pool.take(0.5) for _ in range(50)], pool.closed) == (list(range(99, 49, -1)), [])
    assert (pool.take(2), pool.closed) == (49, list(range(42)))


def test_pool_reserves_the_connection_of_the_latest_renewal():
    pool = Pool()
    pool.put("earlier", 0, "KeepAlive")
    pool.put("latest", 1, "KeepAlive")
    pool.put("hedge", 1, "KeepAlive", 1)
    assert [pool.take(2), pool.take(2), pool.take(2, "KeepAlive")] == ["earlier", None, "latest"]
    assert [pool.take(2, "Acquire", 2), pool.take(2, "Acquire", 1)] == [None, "hedge"]


def test_pool_closes_connections_that_may_be_dead():
    pool = Pool()
    pool.put("preferred", 0)
    pool.put("other", 0, "Acquire", 1)
    assert (pool.take(10, "Acquire", 1), pool.closed) == (None, ["other"])
    pool.engine.transport.finish(pool.attempt(11), TimeoutError())
    pool.failover.prefer(pool.failover.ring[0])
    assert (pool.take(11), pool.closed) == (None, ["other", "preferred"])
