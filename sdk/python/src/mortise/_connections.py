"""One connection for each gateway. It follows the section "The socket" of the client protocol, and performs no I/O."""

import itertools
import math
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple, Protocol

from ._core.failover import DEFAULT_WINDOW, Gateway
from ._core.scheduler import Scheduler
from ._core.transport import Attempt, Json, Response, Transport, aborted
from ._errors import DeniedError, InvalidError
from ._wire import Frames, Handshake, WantCredential, authorization, dial_remedy, encode

_MESSAGE_BYTES = 64 << 10  # after which the next message starts
_MAX_REQUEST_BYTES = (2 << 20) - 2 * _MESSAGE_BYTES  # a gateway closes the connection after a message of 2 MiB
_SWEEP_INTERVAL = 0.1
_MAX_IDLE = 110  # of the connection to the preferred gateway, which closes it soon after
_PROBE_TIME = 0.5  # for which a connection that may be dead can be silent after a request


class Stream(Protocol):
    """The I/O of a Connection, which a driver supplies. It calls start, receive, present and end."""

    def dial(self) -> None:
        """Fetch the credentials and connect, in the background."""

    def refresh(self) -> None:
        """Fetch the token again in the background, and pass it to Connection.present.

        A failure is ignored, because the gateway asks again, and the next dial reports a failure that lasts.
        """

    def flush(self) -> None:
        """Write the results of Connection.take for as long as that does not block."""

    def close(self) -> None: ...


class _Request(NamedTuple):
    attempt: Attempt
    fragments: int  # that the connection had delivered before it


class Connection:
    """The requests to one gateway. They are encoded only when the stream can take them, so renewals pass a backlog."""

    def __init__(self, owner: Connections, gateway: Gateway) -> None:
        self.gateway = gateway
        self.ended = False
        self.probe_end = math.inf  # it counts as dead unless something arrives by then
        self.in_flight: dict[Attempt, int] = {}  # with their IDs; it includes the unsent and aborted ones
        self._owner, self._transport, self._scheduler = owner, owner.transport, owner.scheduler
        self._requests: dict[int, _Request] = {}
        self._ids = itertools.count(1)
        # The unsent entries by ID. An entry is None if its request was aborted before it was sent.
        self._keep_alives: OrderedDict[int, Json | None] = OrderedDict()
        self._extends: OrderedDict[int, Json | None] = OrderedDict()
        self._calls: OrderedDict[int, Json | None] = OrderedDict()
        self._used = self._scheduler.now
        self._handshake: Handshake | None = None
        self._unsent_handshake = b""
        self._unsent_credential = ""
        self._frames: Frames | None = None
        self.stream = owner.new_stream(self)

    @property
    def may_be_dead(self) -> bool:
        return not self.in_flight and self._scheduler.now - self._used >= self._transport.failover.timing.timeout

    @property
    def expired(self) -> bool:
        """Whether it has been idle for too long to be used again."""
        if self._frames and self.gateway is self._transport.failover.preferred:
            return self.may_be_dead and self._scheduler.now - self._used >= _MAX_IDLE
        return self.may_be_dead

    @property
    def _fragments(self) -> int:
        return self._frames.fragments if self._frames else 0

    def _outbox(self, attempt: Attempt) -> OrderedDict[int, Json | None]:
        if attempt.method == "KeepAlive":
            return self._keep_alives
        return self._extends if attempt.method == "Extend" else self._calls

    def send(self, attempt: Attempt) -> None:
        if self.may_be_dead:
            self.probe_end = self._scheduler.now + _PROBE_TIME
        id = next(self._ids)
        self._requests[id], self.in_flight[attempt] = _Request(attempt, self._fragments), id
        entry = {"id": id, "method": attempt.method, "body": attempt.fields}
        if attempt.fail_fast:
            entry["fail_fast"] = True
        self._outbox(attempt)[id], attempt.unsent = entry, True

    def abort(self, attempt: Attempt) -> None:
        """Abort an attempt. It stays in flight until its reply or timeout, which shows whether the connection works."""
        if not (id := self.in_flight.get(attempt)):
            return
        outbox, timed_out = self._outbox(attempt), attempt.expires <= self._scheduler.now
        if timed_out and self._requests[id].fragments == self._fragments:
            self.end(TimeoutError())
            return
        if not attempt.unsent:
            outbox[id] = {"id": id, "abort": True}
        elif timed_out:
            outbox.pop(id, None)
        else:
            outbox[id] = None
        if timed_out:
            self._finish(id, TimeoutError())

    def start(self, token: object) -> None:
        """Prepare the handshake, or raise DeniedError."""
        self._handshake = Handshake(self.gateway.endpoint, token, self._transport.cluster_id)
        self._unsent_handshake = self._handshake.request

    def present(self, token: object) -> None:
        """Queue the answer to the gateway's request for the current token."""
        with suppress(DeniedError):
            self._unsent_credential = authorization(token)

    def take(self) -> bytes:
        """Return the next bytes to write, if there are any."""
        if self.ended:
            return b""
        if not self._frames:
            data, self._unsent_handshake = self._unsent_handshake, b""
            return data
        if credential := self._unsent_credential:
            self._unsent_credential = ""
            return self._frames.send([encode({"authorization": credential})])
        entries, size = [], 0
        while size < _MESSAGE_BYTES and (outbox := self._keep_alives or self._extends or self._calls):
            id, entry = outbox.popitem(last=False)
            if not entry:
                self._finish(id, aborted())
                continue
            text = encode(entry)
            if (length := len(text.encode())) > _MAX_REQUEST_BYTES:
                self._finish(id, InvalidError(f"a request of {length} bytes is too large; shorten its name or value"))
                continue
            if request := self._requests.get(id):
                request.attempt.unsent = False
            entries.append(text)
            size += length + 1
        return self._frames.send(entries)

    def receive(self, data: bytes) -> None:
        """Take the result of a read, which is empty at the end of the stream. The caller passes exceptions to end."""
        self.probe_end = math.inf
        if self._frames:
            self._frames.feed(data)
        else:
            self._receive_handshake(data)
        if self._frames:
            for reply in self._frames.replies():
                if isinstance(reply, str):
                    self._transport.on_hint(reply)
                elif isinstance(reply, WantCredential):
                    self.stream.refresh()
                else:
                    self._receive_reply(*reply)

    def _receive_reply(self, id: int, response: Response) -> None:
        if response.window and not self.ended:
            self._transport.failover.set_window(self.gateway, response.window)
        if not response.more:
            self._finish(id, response)
        elif request := self._requests.get(id):
            self._transport.on_queued(request.attempt, response.body)

    def _receive_handshake(self, data: bytes) -> None:
        assert self._handshake
        match self._handshake.feed(data):
            case Frames() as frames if self._transport.join(frames.cluster_id):
                self._frames, self._handshake = frames, None
            case Frames() as frames:  # the dial may have begun before the client knew its cluster (H13)
                self.end(Response(101, frames.cluster_id, {}, is_refusal=True))
            case Response() as refusal:
                self.end(refusal)

    def _finish(self, id: int, result: Response | BaseException) -> None:
        if request := self._requests.get(id):
            del self.in_flight[request.attempt], self._requests[id]
            self._used = self._scheduler.now
            self._transport.finish(request.attempt, result)
            if request.attempt.broken and not self.in_flight:  # a new connection may reach another server
                self.end(aborted())

    def end(self, result: Response | BaseException) -> None:
        """Close the connection, and give all its requests the result."""
        if self.ended:
            return
        self.ended = True
        if self._handshake and (remedy := dial_remedy(result)):
            result = ValueError(f"{result!r}; {remedy}")
        del self._owner.by_gateway[self.gateway]
        self._transport.failover.set_window(self.gateway, DEFAULT_WINDOW)
        self.stream.close()
        for id in list(self._requests):
            self._finish(id, result)


class Connections:
    """The connections of a client. It is not thread-safe."""

    def __init__(self, scheduler: Scheduler, transport: Transport, new_stream: Callable[[Connection], Stream]) -> None:
        self.scheduler, self.transport, self.new_stream = scheduler, transport, new_stream
        self.by_gateway: dict[Gateway, Connection] = {}
        self._next_sweep = 0.0

    @property
    def busy(self) -> bool:
        return any(connection.in_flight for connection in self.by_gateway.values())

    def send(self, attempt: Attempt) -> None:
        connection = self.by_gateway.get(attempt.gateway)
        if connection and connection.expired:
            connection.end(aborted())
        if connection and not connection.ended:
            connection.send(attempt)
            return
        connection = self.by_gateway[attempt.gateway] = Connection(self, attempt.gateway)
        connection.send(attempt)
        connection.stream.dial()

    def abort(self, attempt: Attempt) -> None:
        if connection := self.by_gateway.get(attempt.gateway):
            connection.abort(attempt)

    def flush(self) -> None:
        """Write what is ready. A driver calls it regularly while the connections are busy."""
        self.sweep()
        for connection in list(self.by_gateway.values()):
            connection.stream.flush()

    def sweep(self) -> None:
        """Time out the attempts that have outlived their calls, and close the connections that will not be used."""
        if (now := self.scheduler.now) < self._next_sweep:
            return
        self._next_sweep = now + _SWEEP_INTERVAL
        for connection in list(self.by_gateway.values()):
            for attempt in [a for a in connection.in_flight if a.expires <= now]:
                connection.abort(attempt)
            if connection.probe_end <= now:
                connection.end(ConnectionError("no response on a connection that had been idle"))
            elif connection.expired:
                connection.end(aborted())
            elif connection.may_be_dead:
                self.transport.failover.set_window(connection.gateway, DEFAULT_WINDOW)

    def clear(self) -> None:
        for connection in list(self.by_gateway.values()):
            connection.end(aborted())
