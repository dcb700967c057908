"""Translates between attempts and the bytes of HTTP/1.1."""

from __future__ import annotations

import json
from functools import lru_cache
from urllib.parse import urlencode

import h11

from ._core.transport import Attempt, Response
from ._errors import DeniedError

_MAX_RESPONSE_BYTES = 64 << 20


@lru_cache(maxsize=256)
def _post(path: str, *headers: tuple[str, str]) -> h11.Request:
    """h11 takes longer to validate a head than to encode it, and few heads differ. The result is immutable."""
    return h11.Request(method="POST", target=path, headers=list(headers))


def _request(attempt: Attempt, token: object) -> tuple[h11.Request, bytes]:
    if not isinstance(token, str) or not (token.isascii() and token.strip().isprintable()):
        raise DeniedError("the bearer token must be a str of printable ASCII")
    endpoint = attempt.gateway.endpoint
    path = f"{endpoint.prefix}/v1/LockService/{attempt.method}"
    headers = [("Host", endpoint.authority), ("Accept-Encoding", "identity")]
    if token.strip():
        headers.append(("Authorization", f"Bearer {token.strip()}"))
    if attempt.cluster_id:
        headers.append(("Mortise-Cluster-Id", attempt.cluster_id))
    if attempt.method in ("Describe", "List"):
        return h11.Request(method="GET", target=f"{path}?{urlencode(attempt.fields)}", headers=headers), b""
    body = json.dumps(attempt.fields, ensure_ascii=False, separators=(",", ":")).encode()
    headers += [("Content-Type", "application/json"), ("Content-Length", str(len(body)))]
    return _post(path, *headers), body


def _is_from_gateway(response: Response) -> bool:
    """A proxy may report its own errors in JSON too."""
    match response.body:
        case {"error": {"code": str(), "reason": str(), "message": str(), "retry_after_ms": int()}}:
            return True
    return response.status == 200 and isinstance(response.body, dict)


def _response(head: h11.Response, body: bytearray) -> Response:
    try:
        decoded = json.loads(body)
    except ValueError:
        decoded = None
    cluster_id = dict(head.headers).get(b"mortise-cluster-id", b"").decode()
    response = Response(head.status_code, cluster_id, decoded)
    if not _is_from_gateway(response):
        excerpt = " ".join(body[:200].decode(errors="replace").split())
        raise ValueError(f"status {head.status_code} is from a proxy, or not from a gateway's HTTP port: {excerpt!r}")
    return response


class Codec:
    """Encodes the request of one attempt, and decodes its response."""

    def __init__(self, attempt: Attempt, token: object) -> None:
        self._http = http = h11.Connection(h11.CLIENT, max_incomplete_event_size=_MAX_RESPONSE_BYTES)
        head, body = _request(attempt, token)
        self.request = http.send(head) + http.send(h11.Data(body)) + http.send(h11.EndOfMessage())
        self.reusable = False  # the connection can carry another request
        self._head: h11.Response | None = None
        self._body = bytearray()
        self._received = 0

    def feed(self, data: bytes) -> Response | None:
        """Take the result of a read, and return the response once it is complete."""
        self._received += len(data)
        if self._received > _MAX_RESPONSE_BYTES:
            raise ValueError(f"the response exceeds {_MAX_RESPONSE_BYTES} bytes")
        self._http.receive_data(data)
        try:
            return self._decode()
        except h11.RemoteProtocolError as e:
            if not data:
                raise ConnectionError("the connection was closed") from e
            raise ValueError(f"the response is not from a gateway's HTTP port: {e}") from e

    def _decode(self) -> Response | None:
        while (event := self._http.next_event()) is not h11.NEED_DATA:
            if isinstance(event, h11.Response):
                self._head = event
            elif isinstance(event, h11.Data):
                self._body += event.data
            elif isinstance(event, h11.EndOfMessage):
                assert self._head
                response = _response(self._head, self._body)
                surplus, closed = self._http.trailing_data
                self.reusable = self._http.their_state is h11.DONE and not (surplus or closed)
                return response
        return None
