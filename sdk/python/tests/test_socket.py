"""The rules of the socket, with a simulated clock and stream."""

import json
from unittest import mock

import pytest
from test_connections import accept, response
from wsproto.events import CloseConnection, Ping, Pong, TextMessage

import mortise
from mortise import _clock, _network, _options, _wire
from mortise._connections import Connections
from mortise._core.scheduler import Flag

TIMEOUT = 10


class Socket:
    """Both ends of the connection to the first gateway."""

    def __init__(self):
        engine = _network.new_engine(_options.config(["http://10.0.0.1"], {}))
        self.scheduler, self.transport = engine.scheduler, engine.transport
        self.gateway = self.transport.failover.route(None, True, False)
        self.connections = Connections(self.scheduler, self.transport, lambda _: mock.Mock())

    def send(self, method="Describe", **fields):
        self.connections.send(attempt := self.transport.send(self.gateway, method, fields, Flag()))
        self.connection = self.connections.by_gateway[self.gateway]
        return attempt

    def open(self):
        self.connection.start("")
        self.server, accepted = accept(self.connection.take())
        self.connection.receive(accepted)

    def read(self):
        self.server.receive_data(self.connection.take())
        return [entry for message in self.server.events() for entry in json.loads(message.data)]

    def deliver(self, event):
        for byte in self.server.send(event):
            self.connection.receive(bytes([byte]))

    def reply(self, id):
        self.deliver(TextMessage(f'[{{"id":{id},', message_finished=False))
        self.deliver(TextMessage('"status":200,"body":{"value":"é"}}]'))

    def advance(self, now):
        self.scheduler.now = now
        self.connections.flush()


@pytest.fixture
def s():
    return Socket()


def test_renewals_pass_a_backlog_that_is_split_by_bytes(s):
    for _ in range(10):
        s.send(name="é" * 10_000)
    s.open()
    assert len(s.read()) == 4
    s.send("Extend")
    s.send("KeepAlive")
    assert [entry["method"] for entry in s.read()[:3]] == ["KeepAlive", "Extend", "Describe"]


def set_window(s, value, id=1, more="false"):
    s.deliver(TextMessage(f'[{{"id":{id},"status":200,"more":{more},"body":{{}},"window":{value}}}]'))


@pytest.mark.parametrize(("id", "more"), [(1, "false"), (1, "true"), (99, "false")])
def test_any_reply_sets_the_window_until_the_connection_ends(s, id, more):
    s.send(), s.send()
    s.open()
    s.read()
    assert s.transport.failover.window == 4
    set_window(s, 70, id, more)
    s.reply(2)
    assert s.transport.failover.window == 70
    s.connection.end(ConnectionResetError())
    assert s.gateway.window == 4


@pytest.mark.parametrize("value", ["0", "-1", "0.5", "1e999", "NaN", "true", "null", '"8"', "[8]", "{}"])
def test_garbled_window_is_ignored(s, value):
    attempt = s.send()
    s.open()
    s.read()
    set_window(s, value)
    assert (attempt.result, s.transport.failover.window) == ({}, 4)


def test_window_of_an_idle_connection_ends_before_new_calls_start(s):
    s.send()
    s.open()
    s.read()
    set_window(s, 1)

    async def read_window():
        return s.transport.failover.window

    task = s.scheduler.spawn(read_window())
    with mock.patch.object(_clock, "now", lambda: TIMEOUT):
        _network.run_slice(s.scheduler, s.connections, mock.Mock())
    assert task.result() == 4


def test_request_stays_in_flight_after_an_interim_reply_and_a_hint(s):
    attempt = s.send("Acquire", poll=True, wait_ms=3000)
    attempt.on_queued = on_queued = mock.Mock()
    s.transport.hint_handlers["s"] = on_hint = mock.Mock()
    s.open()
    s.read()
    s.deliver(TextMessage('[{"id":1,"status":200,"more":true,"body":{"queued":true}},{"renew":"s"}]'))
    on_queued.assert_called_once_with(attempt, {"queued": True})
    on_hint.assert_called_once_with()
    assert s.connections.busy
    s.reply(1)
    assert attempt.result == {"value": "é"}


def test_oversized_call_fails_alone(s):
    large, small = s.send(name="é" * (1 << 20)), s.send()
    s.open()
    (entry,) = s.read()
    s.reply(entry["id"])
    assert (type(large.result), small.result) == (mortise.InvalidError, {"value": "é"})


def test_abort_withdraws_an_unsent_request_and_follows_a_sent_one(s):
    unsent, sent = s.send(), s.send()
    s.connections.abort(unsent)
    s.open()
    assert [entry["id"] for entry in s.read()] == [2]
    s.connections.abort(sent)
    assert s.read() == [{"id": 2, "abort": True}]
    s.reply(2)
    assert not s.connections.busy


@pytest.mark.parametrize("delivers", [True, False])
def test_timeout_closes_only_a_silent_connection(s, delivers):
    first, _ = s.send(), s.send()
    s.open()
    s.advance(1)
    later = s.send()
    s.read()
    s.deliver(Ping(b"proxy"))
    s.server.receive_data(s.connection.take())
    assert list(s.server.events()) == [Pong(b"proxy")]
    if delivers:
        s.reply(2)
    s.advance(TIMEOUT)
    assert "timed out" in str(first.result)
    assert s.connection.ended == ("timed out" in str(later.result)) == (not delivers)
    assert not later.broken


def pause_after_a_call(s, seconds):
    s.send()
    s.open()
    s.read()
    s.reply(1)
    s.scheduler.now = seconds


@pytest.mark.parametrize(
    ("idle", "preferred", "reused"), [(109, True, True), (110, True, False), (9, False, True), (TIMEOUT, False, False)]
)
def test_idle_connection_is_replaced(s, idle, preferred, reused):
    pause_after_a_call(s, idle)
    failover, old = s.transport.failover, s.connection
    failover.prefer(gateway := s.gateway if preferred else failover.ring[1])
    s.send()
    assert (s.connection is old, old.ended) == (reused, not reused)
    assert failover.preferred is gateway


@pytest.mark.parametrize(("idle", "responds", "broken"), [(60, False, True), (60, True, False), (9, False, False)])
def test_idle_connection_must_respond_soon(s, idle, responds, broken):
    pause_after_a_call(s, idle)
    s.send()
    attempt = s.send()
    s.read()
    s.advance(idle + 0.35)
    assert not s.connection.ended
    if responds:
        s.reply(2)
    s.advance(idle + 0.5)
    assert s.connection.ended == attempt.broken == broken


@pytest.mark.parametrize(
    ("status", "reason", "kind", "broken"),
    [
        (401, "UNAUTHENTICATED", mortise.DeniedError, False),
        (429, "OVERLOADED", mortise.QuotaError, True),
        (426, "UPGRADE_REQUIRED", mortise.UnavailableError, True),
    ],
)
def test_refusal_is_the_response_to_every_request(s, status, reason, kind, broken):
    attempts = s.send(), s.send()
    s.connection.start("")
    error = {"code": "", "reason": reason, "message": "the remedy", "retry_after_ms": 0}
    try:
        s.connection.receive(response({"error": error}, status))
    except ValueError as e:
        s.connection.end(e)
    for attempt in attempts:
        assert (type(attempt.result), attempt.broken, attempt.unsent) == (kind, broken, True)
        assert "the remedy" in str(attempt.result)


def test_another_cluster_gets_no_request(s):
    attempt = s.send()
    s.transport.join("2")
    s.open()
    assert (attempt.result.reason, attempt.broken, s.connection.take()) == ("WRONG_CLUSTER", True, b"")


@pytest.mark.parametrize(
    ("event", "error"),
    [
        (CloseConnection(1008, "the token has expired"), "has expired"),
        (TextMessage("[1]"), "not from a gateway"),
        (TextMessage(" " * 101, message_finished=False), "exceeds"),
    ],
)
def test_end_of_the_socket_is_explained(s, event, error, monkeypatch):
    s.send()
    s.open()
    monkeypatch.setattr(_wire, "_MAX_RESPONSE_BYTES", 100)
    pytest.raises((ValueError, ConnectionError), s.deliver, event).match(error)
