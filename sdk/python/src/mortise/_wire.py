"""The bytes of the socket: its handshake, its frames and their JSON."""

import json
import ssl
from collections.abc import Iterator
from typing import Any

import h11
from wsproto.connection import CLIENT, Connection
from wsproto.events import CloseConnection, Ping, Pong, TextMessage
from wsproto.utilities import generate_accept_token, generate_nonce

from ._core.transport import Response
from ._errors import DeniedError
from ._input import parse_token
from ._options import Endpoint

_MAX_RESPONSE_BYTES = 64 << 20
_REMEDY = "a proxy must pass WebSocket upgrades of /v1/socket, with the headers Upgrade and Connection"
_TLS_HINT = "if the endpoint uses TLS, use https and set the CA file (MORTISE_CA_FILE)"
_PORT_HINT = f"check that the endpoint is a gateway's HTTP port (7421 by default) and not its gRPC port; {_TLS_HINT}"
# Results of OpenSSL's verification of a certificate.
_WRONG_NAME = (62, 64)
_WRONG_ISSUER = (2, 7, 18, 19, 20, 21)

encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


def _cluster_id(head: h11.Response | h11.InformationalResponse) -> str:
    return dict(head.headers).get(b"mortise-cluster-id", b"").decode()


def dial_remedy(error: object) -> str:
    """Return the likely remedy for a failure to connect, or "". The other SDKs use the same words."""
    match error:
        case ConnectionRefusedError():
            return 'check the endpoints (MORTISE_HTTP_ENDPOINTS), or start a local cluster with "mortise dev"'
        case ConnectionResetError():
            return _PORT_HINT
        case ssl.SSLCertVerificationError(verify_code=code) if code in _WRONG_NAME:
            return "use a host name of the gateway's certificate in the endpoint"
        case ssl.SSLCertVerificationError(verify_code=code) if code in _WRONG_ISSUER:
            return "set the CA file (MORTISE_CA_FILE) to the CA that issued the gateway's certificate"
        case ssl.SSLError(reason="WRONG_VERSION_NUMBER" | "RECORD_LAYER_FAILURE" | "PACKET_LENGTH_TOO_LONG"):
            return "the endpoint does not use TLS; use http, and omit the TLS settings"
    return ""


def _hint(status: int) -> str:
    """Return the hint for a refusal that is not from a gateway."""
    if status == 400:
        return f"{_TLS_HINT}; {_REMEDY}"
    if status in (502, 503, 504):
        return "the proxy reaches no gateway"
    return f"check the endpoint's path prefix; {_REMEDY}" if status == 404 else _REMEDY


def _refusal(head: h11.Response, body: bytearray) -> Response:
    """Return the refusal of a gateway, or raise ValueError. A proxy may report its own errors in JSON too."""
    try:
        decoded = json.loads(body)
    except ValueError:
        decoded = None
    match decoded:
        case {"error": {"reason": "UPGRADE_REQUIRED", "message": str(message)}}:
            raise ValueError(message)
        case {"error": {"code": str(), "reason": str(), "message": str(), "retry_after_ms": int()}}:
            if head.status_code >= 400:
                return Response(head.status_code, _cluster_id(head), decoded, is_refusal=True)
    excerpt = " ".join(body[:200].decode(errors="replace").split())
    status = head.status_code
    raise ValueError(f"status {status} is not from a gateway: {excerpt!r}; {_hint(status)}")


class WantCredential:
    """The gateway's request for the current token (H14)."""


def authorization(token: object) -> str:
    """Return the value of the header Authorization, which is empty without a token, or raise DeniedError."""
    if not isinstance(token, str):
        raise DeniedError("the bearer token must be a str")
    try:
        token = parse_token(token)
    except ValueError as e:
        raise DeniedError(f"cannot get the bearer token: {e}") from None
    return f"Bearer {token}" if token else ""


class Handshake:
    """The request that opens a socket. It uses h11, because wsproto takes the statuses 100 and 103 for refusals."""

    def __init__(self, endpoint: Endpoint, token: object, cluster_id: str) -> None:
        self._nonce = generate_nonce()
        headers = [
            ("Host", endpoint.authority),
            ("Accept-Encoding", "identity"),
            ("Connection", "Upgrade"),
            ("Upgrade", "websocket"),
            ("Sec-WebSocket-Version", "13"),
            ("Sec-WebSocket-Key", self._nonce.decode()),
        ]
        if credential := authorization(token):
            headers += [("Authorization", credential), ("Mortise-Refresh-Credential", "true")]
        if cluster_id:
            headers.append(("Mortise-Cluster-Id", cluster_id))
        self._http = http = h11.Connection(h11.CLIENT, max_incomplete_event_size=_MAX_RESPONSE_BYTES)
        head = h11.Request(method="GET", target=f"{endpoint.prefix}/v1/socket", headers=headers)
        self.request = http.send(head) + http.send(h11.EndOfMessage())
        self._head: h11.Response | None = None
        self._body = bytearray()
        self._received = 0

    def feed(self, data: bytes) -> Frames | Response | None:
        """Take the result of a read. Once the response is complete, return the open socket or the refusal."""
        self._received += len(data)
        if self._received > _MAX_RESPONSE_BYTES:
            raise ValueError(f"the response exceeds {_MAX_RESPONSE_BYTES} bytes")
        self._http.receive_data(data)
        try:
            return self._decode()
        except h11.RemoteProtocolError as e:
            hint = _hint(self._head.status_code) if self._head else _PORT_HINT
            if not data:
                raise ConnectionError(f"the connection was closed; {hint}") from e
            raise ValueError(f"the response is not HTTP/1: {e}; {hint}") from e

    def _decode(self) -> Frames | Response | None:
        while (event := self._http.next_event()) is not h11.NEED_DATA:
            if isinstance(event, h11.InformationalResponse) and event.status_code == 101:
                if dict(event.headers).get(b"sec-websocket-accept") != generate_accept_token(self._nonce):
                    raise ValueError(f"the response has a wrong Sec-WebSocket-Accept; {_REMEDY}")
                return Frames(_cluster_id(event), self._http.trailing_data[0])
            if isinstance(event, h11.Response):
                self._head = event
            elif isinstance(event, h11.Data):
                self._body += event.data
            elif isinstance(event, h11.EndOfMessage):
                assert self._head
                return _refusal(self._head, self._body)
        return None


class Frames:
    """The messages of an open socket."""

    def __init__(self, cluster_id: str, received: bytes) -> None:
        self.cluster_id = cluster_id
        self.fragments = 0  # of all messages so far; unlike the pings of a proxy, they show that the gateway works
        self._socket = Connection(CLIENT, trailing_data=received)
        self._message = bytearray()
        self._pong = b""

    def send(self, entries: list[str]) -> bytes:
        """Return the answer to the latest ping and a message with the entries. Either can be absent."""
        data, self._pong = self._pong, b""
        if entries:
            data += self._socket.send(TextMessage(f"[{','.join(entries)}]"))
        return data

    def feed(self, data: bytes) -> None:
        """Take the result of a read."""
        if not data:
            raise ConnectionError("the connection was closed")
        self._socket.receive_data(data)

    def replies(self) -> Iterator[tuple[int, Response] | str | WantCredential]:
        """Yield replies with their IDs, the session tokens of hints, and requests. Raise at the end of the socket."""
        for event in self._socket.events():
            if isinstance(event, TextMessage):
                self.fragments += 1
                self._message += event.data.encode()
                if len(self._message) > _MAX_RESPONSE_BYTES:
                    raise ValueError(f"a message exceeds {_MAX_RESPONSE_BYTES} bytes")
                if event.message_finished:
                    message, self._message = self._message, bytearray()
                    yield from map(self._reply, json.loads(message.decode()))
            elif isinstance(event, Ping):
                self._pong = self._socket.send(event.response())
            elif isinstance(event, CloseConnection):
                raise ConnectionError(f"the connection was closed: {event.reason or int(event.code)}")
            elif not isinstance(event, Pong):
                raise ValueError("a binary message is not from a gateway")

    def _reply(self, entry: Any) -> tuple[int, Response] | str | WantCredential:
        try:
            if "want_credential" in entry:
                return WantCredential()
            if "renew" in entry:
                return str(entry["renew"])
            id, more, window = entry["id"], entry.get("more", False), entry.get("window")
            window = max(window, 0) if type(window) is int else 0  # an invalid window does not spoil the reply
            return id, Response(entry["status"], self.cluster_id, entry["body"], more=more, window=window)
        except KeyError, TypeError:
            raise ValueError("a message is not from a gateway") from None
