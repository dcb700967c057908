"""The arguments of clients and acquires, and their validation."""

import hashlib
import inspect
import ipaddress
import math
import numbers
import os
import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, TypedDict, cast, get_args
from urllib.parse import quote, urlsplit

from ._errors import InvalidError, InvalidTypeError, LostError
from ._hook import Hook
from ._kinds import Mode, Tier

Token = str | Callable[[], str | Awaitable[str]]

MAX_MIN_HOLD = 7 * 24 * 3600
MAX_NAME_BYTES = 512
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")


class ClientOptions(TypedDict, total=False):
    """The keyword arguments of Client and AsyncClient. None selects the default.

    Keyword Args:
        name: Shown to admins and waiters. Default: "hostname/pid".
        ttl: The lease of strict locks, 1 to 600. A crashed client's locks stay held for about this long. Default: 10.
        max_suspend: The default of that option for strict locks; see LockOptions. Default: 0.
        request_timeout: How long a call that does not wait for a lock is retried. Default: 10.
        token: A bearer token, or a function that is called for every dial and before a JWT expires. Client calls it on
            other threads. AsyncClient calls it on the event loop, and accepts a coroutine function. Renewals can wait
            for the function, so it must not use an executor that the application can fill, as asyncio.to_thread does.
        allow_plaintext_token: Send the token over http beyond loopback, as in a mesh that encrypts the traffic.
        ca_file: The CAs to trust for https. Default: those of the system.
        cert_file, key_file: A client certificate. New connections use the files' current contents.
        cluster_id: The expected cluster. Default: the first one that responds.
        hook: Called with the AcquireInfo of every acquire, for metrics and traces. It returns a Trace, or None.
    """

    name: str | None
    ttl: float | None
    max_suspend: float | None
    request_timeout: float | None
    token: Token | None
    allow_plaintext_token: bool | None
    ca_file: str | os.PathLike[str] | None
    cert_file: str | os.PathLike[str] | None
    key_file: str | os.PathLike[str] | None
    cluster_id: str | None
    hook: Hook | None


class LockOptions(TypedDict, total=False):
    """The keyword arguments of lock, lock_all, lock_any, lock_some, claim, campaign and share.

    Keyword Args:
        timeout: The limit of the whole call. 0 does not queue, and takes at most request_timeout. The default waits
            without limit, also while the service is unavailable or has not started yet.
        mode: Default: "exclusive".
        permits: For mode "counted": the permits to take. Default: 1.
        limit: For mode "counted": the limit if no setting of the cluster matches the name. See docs/use/limits.md.
        tier: A "fast" lock is exclusive and not fenced, and can have two holders after a failover. Default: "strict".
        ttl: The lease of a fast lock, 0.1 to 600. Default: 8.
        lock_delay: How long the lock stays unavailable if its lease is lost or max_hold is reached, at most 60.
        min_hold: How long after the grant the lock stays unavailable, even if it is released. At most seven days.
        max_hold: The grant is lost once it has been held for this long.
        max_suspend: If no renewal succeeds in time, a strict grant is suspended for up to this long, at most 600. It is
            invalid meanwhile, and resumes with the same token if no other client has held the lock.
        continue_fenced: An exclusive grant stays valid while it is suspended. Every write must then check its token.
        value: Up to 1,024 bytes that describe and HeldError show to other clients.
        on_suspect: Called with the grant when renewals are so late that only a quarter of the TTL remains.
        on_lost: Called with a LostError if the grant becomes invalid other than by release, and again if a suspension
            ends in a loss.
        on_suspend, on_resume: Called with the grant when a suspension begins, and when the grant resumes.

    Client runs each callback on a new thread. AsyncClient runs it on the event loop, and accepts a coroutine function.
    """

    timeout: float | None
    mode: Mode
    permits: int | None
    limit: int | None
    tier: Tier
    ttl: float | None
    lock_delay: float | None
    min_hold: float | None
    max_hold: float | None
    max_suspend: float | None
    continue_fenced: bool | None
    value: str | None
    on_suspect: Callable[[Any], object] | None
    on_lost: Callable[[LostError], object] | None
    on_suspend: Callable[[Any], object] | None
    on_resume: Callable[[Any], object] | None


_PROXY_VARIABLES = ("HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy")


def _require(valid: bool, argument: str, expected: str, value: object) -> None:
    if not valid:
        raise InvalidTypeError(f"{argument} must be {expected}, not {type(value).__name__}")


def text(argument: str, value: Any) -> str:
    _require(isinstance(value, str), argument, "a str", value)
    try:
        return str.encode(value).decode()  # a subclass, such as an enum, may format differently
    except UnicodeError:
        raise InvalidError(f"{argument} must not contain surrogates") from None


def lock_name(argument: str, value: Any) -> str:
    """Check a name from which the client derives others, or which the service may not see before others are held."""
    name = text(argument, value)
    if not 1 <= len(name.encode()) <= MAX_NAME_BYTES:
        raise InvalidError(f"{argument} must have 1 to {MAX_NAME_BYTES} bytes (got {len(name.encode())})")
    if _CONTROL.search(name):
        raise InvalidError(f"{argument} must not contain control characters (is {name!r})")
    return name


def lock_names(names: Iterable[str], limit: int) -> list[str]:
    """Return the distinct names in the order of their code points, which is also that of their UTF-8 bytes."""
    _require(isinstance(names, Iterable) and not isinstance(names, str), "names", "an iterable of str", names)
    distinct = {name if isinstance(name, str) else text("each of names", name) for name in names}
    if not 1 <= len(distinct) <= limit:  # before the names are checked, which takes far longer
        raise InvalidError(f"names must have 1 to {limit:,} distinct names (got {len(distinct):,})")
    return sorted({lock_name("each of names", name) for name in distinct})


def require_exclusive(call: str, options: LockOptions, *, strict: bool) -> None:
    if options.get("mode") not in (None, "exclusive") or (strict and options.get("tier") == "fast"):
        raise InvalidError(f"{call} requires an exclusive lock{' of the strict tier' if strict else ''}")


def count(argument: str, value: Any, limit: int) -> int:
    if not 1 <= _integer(argument, value) <= limit:
        raise InvalidError(f"{argument} must be 1 to {limit:,} (is {value})")
    return int(value)


def function(argument: str, value: Any) -> Any:
    _require(callable(value), argument, "callable", value)
    return value


def seconds(low: float = 0, high: float = math.inf) -> Callable[[str, Any], float]:
    def check(argument: str, value: Any) -> float:
        _require(isinstance(value, numbers.Real) and not isinstance(value, bool), argument, "seconds", value)
        if not low <= value <= high:
            bounds = f"at least {low}" if high == math.inf else f"{low} to {high}"
            raise InvalidError(f"{argument} must be {bounds} seconds (is {value})")
        return float(value)

    return check


def _integer(argument: str, value: Any) -> int:
    _require(isinstance(value, numbers.Integral) and not isinstance(value, bool), argument, "an int", value)
    return int(value)


def _boolean(argument: str, value: Any) -> bool:
    _require(isinstance(value, bool), argument, "a bool", value)
    return bool(value)


def one_of(literal: object) -> Callable[[str, Any], str]:
    def check(argument: str, value: Any) -> str:
        if text(argument, value) not in get_args(literal):
            raise InvalidError(f"{argument} must be one of {get_args(literal)} (is {value!r})")
        return text(argument, value)

    return check


def _path(argument: str, value: Any) -> str:
    _require(isinstance(value, str | os.PathLike), argument, "a path", value)
    return os.fsdecode(value)


def _cluster_id(argument: str, value: Any) -> str:
    return text(argument, value).strip().lower()


def _token(argument: str, value: Any) -> Any:
    _require(isinstance(value, str) or callable(value), argument, "a str or callable", value)
    return value


def _hook(argument: str, value: Any) -> Any:
    if inspect.iscoroutinefunction(value):
        raise InvalidTypeError(f"{argument} must not be a coroutine function, because it runs on a thread")
    return function(argument, value)


_Checks = Mapping[str, Callable[[str, Any], object]]
_CLIENT_CHECKS: _Checks = {
    "name": text,
    "ttl": seconds(1, 600),
    "max_suspend": seconds(0, 600),
    "request_timeout": seconds(0.001),
    "token": _token,
    "allow_plaintext_token": _boolean,
    "ca_file": _path,
    "cert_file": _path,
    "key_file": _path,
    "cluster_id": _cluster_id,
    "hook": _hook,
}
_LOCK_CHECKS: _Checks = {
    "timeout": seconds(),
    "mode": one_of(Mode),
    "permits": _integer,
    "limit": _integer,
    "tier": one_of(Tier),
    "ttl": seconds(0.1, 600),
    "lock_delay": seconds(0, 60),
    "min_hold": seconds(0, MAX_MIN_HOLD),
    "max_hold": seconds(0.001),
    "max_suspend": seconds(0, 600),
    "continue_fenced": _boolean,
    "value": text,
    "on_suspect": function,
    "on_lost": function,
    "on_suspend": function,
    "on_resume": function,
}


def _check(options: Mapping[str, object], checks: _Checks) -> dict[str, Any]:
    for key in options.keys() - checks.keys():
        raise InvalidTypeError(f"unexpected keyword argument {key!r}; expected one of {', '.join(checks)}")
    return {key: checks[key](key, value) for key, value in options.items() if value is not None}


def lock_options(options: LockOptions, max_suspend: float = 0) -> LockOptions:
    """Return the options in their plain types and without None, or raise InvalidError. max_suspend is the default."""
    checked = _check(options, _LOCK_CHECKS)
    if checked.get("tier") == "fast":
        for key in ("max_suspend", "lock_delay", "min_hold"):
            if checked.get(key):
                raise InvalidError(f"{key} requires a lock of the strict tier")
    elif max_suspend:
        checked.setdefault("max_suspend", max_suspend)
    exclusive = checked.get("mode", "exclusive") == "exclusive"
    if checked.get("continue_fenced") and not (exclusive and checked.get("max_suspend")):
        raise InvalidError("continue_fenced requires max_suspend, and an exclusive lock of the strict tier")
    return cast(LockOptions, checked)


@dataclass(frozen=True)
class Endpoint:
    url: str
    host: str
    port: int
    tls: bool
    is_address: bool  # host needs no lookup
    loopback: bool
    prefix: str  # of every path; it has no trailing slash

    @property
    def authority(self) -> str:
        """The value of the Host header."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return host if self.port == (443 if self.tls else 80) else f"{host}:{self.port}"

    @property
    def server_name(self) -> str:
        """The name for SNI and for the check of the certificate."""
        return self.host.removesuffix(".")


@dataclass(frozen=True)
class Config:
    endpoints: tuple[Endpoint, ...]
    name: str = ""
    ttl: float = 10
    max_suspend: float = 0
    request_timeout: float = 10
    token: Token = field(default="", repr=False)
    allow_plaintext_token: bool = False
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""
    cluster_id: str = ""
    hook: Hook | None = None
    ignored_proxy: str = ""  # the environment variable that names a proxy, unless all endpoints are on loopback

    def limit(self, start: float, timeout: float | None) -> float:
        """Return the time at which a call must end. A try, whose timeout is 0, has the request timeout."""
        return math.inf if timeout is None else start + (timeout or self.request_timeout)


def _endpoint(url: str, options: dict[str, Any]) -> Endpoint:
    if re.search(r"^[^/]*(//)?[^/]*@|[?#]", url):  # the error omits the URL, because these parts may have a secret
        raise InvalidError("an endpoint must not have userinfo (a user name or password), a query or a fragment")
    try:
        parts = urlsplit(url)
        tls, host, port = parts.scheme == "https", (parts.hostname or "").encode("idna").decode(), parts.port
        valid = parts.scheme in ("http", "https") and re.fullmatch(r"[\w.:%-]+", host) and port != 0
    except ValueError:
        valid = False
    if not valid:
        raise InvalidError(f"an endpoint must be a URL such as http://127.0.0.1:7421 (is {url!r})")
    try:
        loopback, is_address = ipaddress.ip_address(host).is_loopback, True
    except ValueError:
        loopback, is_address = host == "localhost", False
    if not tls and (options.get("ca_file") or options.get("cert_file")):
        raise InvalidError(f"ca_file and cert_file require https endpoints (got {url})")
    if options.get("token") and not (tls or loopback or options.get("allow_plaintext_token")):
        raise InvalidError(
            f"a bearer token requires https or loopback (got {url}); if a mesh encrypts the traffic, "
            "set allow_plaintext_token or MORTISE_ALLOW_PLAINTEXT_TOKEN"
        )
    prefix = quote(parts.path.rstrip("/"), safe="/%:@!$&'()*+,;=")
    return Endpoint(url, host, port or (443 if tls else 80), tls, is_address, loopback, prefix)


def config(endpoints: Sequence[str], options: ClientOptions) -> Config:
    """Return the configuration of a client, or raise InvalidError."""
    is_list = isinstance(endpoints, Sequence) and not isinstance(endpoints, str)
    _require(is_list, "endpoints", "a list of URLs", endpoints)
    if not endpoints:
        raise InvalidError("endpoints must have at least one URL")
    checked = _check(options, _CLIENT_CHECKS)
    if checked.get("key_file") and not checked.get("cert_file"):
        raise InvalidError("key_file requires cert_file")
    parsed = tuple(_endpoint(text("an endpoint", url).strip(), checked) for url in endpoints)
    if not all(endpoint.loopback for endpoint in parsed):
        checked["ignored_proxy"] = next(filter(os.environ.get, _PROXY_VARIABLES), "")
    return Config(parsed, **checked)


def turn_of(names: Sequence[str]) -> str:
    """Return the lock at which a pool's callers queue. The access rules and quotas of the first name cover it."""
    suffix = f"#pool-{hashlib.sha256('\n'.join(names).encode()).hexdigest()[:16]}-turn"
    return names[0].encode()[: MAX_NAME_BYTES - len(suffix)].decode(errors="ignore") + suffix
