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
from conftest import eventually
from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, TextMessage

import mortise
from mortise import _options, _sockets, _wire
from mortise._core.scheduler import Flag

FREE = {"holders": [], "waiters": 0, "limit": 0, "delayed_ms": 0}


def response(body, status=200, headers="Mortise-Cluster-Id: 1\r\n"):
    text = json.dumps(body)
    head = f"HTTP/1.1 {status} X\r\nContent-Type: application/json\r\nContent-Length: {len(text)}\r\n{headers}\r\n"
    return (head + text).encode()


def handshake(url="http://10.0.0.1"):
    return _wire.Handshake(_options.config([url], {}).endpoints[0], "", "")


def accept(request, headers=(), cluster_id=b"1"):
    """Return the server's end of a socket, and its response to the handshake."""
    server = WSConnection(ConnectionType.SERVER)
    server.receive_data(request)
    next(server.events())
    return server, server.send(AcceptConnection(extra_headers=[(b"MORTISE-CLUSTER-ID", cluster_id), *headers]))


def gateway(interim=b"", headers=(), end=None):
    """Return a reply for peer that upgrades the connection, and answers one call with the bytes up to end."""

    def serve(connection, request):
        server, accepted = accept(request, headers)
        connection.sendall(interim + accepted)
        server.receive_data(connection.recv(1 << 16))
        for message in server.events():
            replies = [{"id": call["id"], "status": 200, "body": FREE} for call in json.loads(message.data)]
            connection.sendall(server.send(TextMessage(json.dumps(replies)))[:end])

    return serve


@contextmanager
def peer(*replies, on_request=lambda _: None, on_reset=lambda: None):
    """Yield the URL of a server that sends one reply per connection, and then resets it."""

    def serve():
        with suppress(OSError):
            for reply in replies:
                with listener.accept()[0] as connection:
                    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    on_request(request := connection.recv(1 << 16))
                    if callable(reply):
                        reply(connection, request)
                    else:
                        connection.sendall(reply)
                    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                on_reset()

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
    with peer(*failures, gateway(end=0), gateway(end=-1), *[gateway()] * 20) as url:
        assert describe(url).holders == ()


@pytest.mark.parametrize("body", [{"message": "slow down"}, {"error": "slow down"}, {"error": {"reason": "slow down"}}])
def test_error_of_a_proxy_is_quoted(body):
    pytest.raises(ValueError, handshake().feed, response(body, 429, "")).match("status 429 .* down.* pass WebSocket")


@pytest.mark.parametrize(("status", "hint"), [(502, "reaches no gateway$"), (404, "path prefix.* pass WebSocket")])
def test_hint_depends_on_the_status(status, hint):
    pytest.raises(ValueError, handshake().feed, response({}, status, "")).match(hint)


@pytest.mark.parametrize("data", [b"", b"\0\0\0\4"])
def test_hint_names_the_grpc_port(data):
    pytest.raises((ValueError, ConnectionError), handshake().feed, data).match("not its gRPC port")


@pytest.mark.parametrize("describe", [describe_blocking, describe_asyncio])
def test_proxy_with_a_path_prefix_and_its_own_headers(describe):
    requests = []
    interim = b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: <a>\r\n\r\n"
    headers = [(b"Via", b"a"), (b"Via", b"b"), (b"Set-Cookie", b"x" * 200_000)]
    with peer(*[gateway(interim, headers)] * 20, on_request=requests.append) as url:
        assert describe(url.upper() + "/Locks/").holders == ()
    assert requests[0].startswith(b"GET /Locks/v1/socket ")
    assert b"Accept-Encoding: identity" in requests[0]


def test_connection_that_ends_while_the_client_has_no_thread_breaks_no_gateway():
    idle, reset = threading.Event(), threading.Event()

    def serve(*args):
        gateway()(*args)
        idle.wait()

    with peer(serve, gateway(), on_reset=reset.set) as url, mortise.Client([url], request_timeout=60) as client:
        client.describe("a")
        eventually(lambda: not client._driver.mailbox.serving.locked())
        idle.set()
        reset.wait()
        with mock.patch.object(client._driver.engine.transport.failover, "on_broken") as on_broken:
            client.describe("a")
        assert not on_broken.called


@pytest.mark.parametrize(
    ("url", "host", "server_name"),
    [
        ("http://app_mortise_1:80", "app_mortise_1", "app_mortise_1"),
        ("https://mortise.svc./locks", "mortise.svc.", "mortise.svc"),
        ("https://[::1]:80", "[::1]:80", "::1"),
    ],
)
def test_host_and_server_name(url, host, server_name):
    assert f"\r\nHost: {host}\r\n".encode() in handshake(url).request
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
    monkeypatch.setenv("MORTISE_ALLOW_PLAINTEXT_TOKEN", "maybe")
    pytest.raises(mortise.InvalidError, connect).match("must be true")


@pytest.mark.parametrize(
    "data",
    [
        b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}",
        b"HTTP/1.1 200\r\nTransfer-Encoding: chunked\r\n\r\n1;x\r\n{\r\n1\r\n}\r\n0\r\nA: b\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nConnection: close\r\nConnection: x\r\nContent-Length: 2\r\n\r\n{}",
        b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\n{}",
        b"HTTP/1.1 200 OK\r\n\r\n{}",
    ],
)
def test_responses_of_proxies_in_any_fragments(data):
    decoder = handshake()
    with pytest.raises(ValueError, match=r"status 200 .* '{}'"):
        any(decoder.feed(data[i : i + 1]) for i in range(len(data) + 1))


def test_upgrade_for_another_request_is_rejected():
    pytest.raises(ValueError, handshake().feed, accept(handshake().request)[1]).match("Sec-WebSocket-Accept")


def test_endless_response_does_not_occupy_the_thread():
    stream = _sockets.SocketStream(mock.Mock(), None, None, mock.Mock())
    stream._socket = mock.Mock(**{"recv.side_effect": [bytes(1 << 16)] * 1000})
    stream._read()
    assert 0 < stream.connection.receive.call_count < 100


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
        peer(*[gateway()] * 20) as url,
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
