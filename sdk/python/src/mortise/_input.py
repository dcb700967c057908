"""Text that a person saves or types: files, tokens and environment variables. The other SDKs have the same rules."""

import os
import re

from ._errors import InvalidError

_MAX_TOKEN_FILE = 64 << 10
_MAX_PEM_FILE = 1 << 20
_NOT_UTF8 = "is not UTF-8 text; save the file as UTF-8"

_TRIMMED = re.compile(r"[^\s\ufeff](.*[^\s\ufeff])?", re.DOTALL)
_TOKEN_FAULTS = (
    (r"[\0\ufffd]", _NOT_UTF8),
    (r"""^["'`]|["'`]$""", "is in quotes; remove them"),
    (r"(?i)^bearer[ \t]", 'starts with "Bearer"; remove that word'),
    (r"[\r\n]", "has more than one line"),
    (r"[^!-~]", "must be printable ASCII without spaces"),
)

CERTIFICATE = "certificate"
PRIVATE_KEY = "unencrypted private key"
# A header with a colon marks an encrypted key, for which OpenSSL would prompt on the terminal.
_PEM_BLOCKS = {
    CERTIFICATE: r"(?m)^\ufeff?-----BEGIN [A-Z0-9 ]*CERTIFICATE-----",
    PRIVATE_KEY: r"(?m)^\ufeff?-----BEGIN (?!ENCRYPTED)[A-Z0-9 ]*PRIVATE KEY-----[^:-]+-----END",
}


def _read_text(path: str, limit: int, allow_utf16: bool) -> tuple[str, bool]:
    """Return a file's text, and whether it is UTF-16. Invalid bytes, which a PEM comment may have, become U+FFFD."""
    with open(path, "rb") as file:
        content = file.read(limit + 1)
    if len(content) > limit:
        size = f"{limit >> 20} MiB" if limit >= 1 << 20 else f"{limit >> 10} KiB"
        raise ValueError(f"{path} is larger than the limit of {size}")
    is_utf16 = allow_utf16 and content.startswith((b"\xff\xfe", b"\xfe\xff"))
    return content.decode("utf-16" if is_utf16 else "utf-8-sig", "replace"), is_utf16


def check_pem(path: str, kind: str, *, allow_utf16: bool = False) -> str | None:
    """Raise ValueError unless a file has a PEM block of a kind. The errors of OpenSSL name neither file nor cause.

    Return the ASCII characters of a file in UTF-16, which OpenSSL cannot read, and None for any other file.
    """
    text, is_utf16 = _read_text(path, _MAX_PEM_FILE, allow_utf16)
    if not re.search(_PEM_BLOCKS[kind], text):
        cause = f"{_NOT_UTF8}, in PEM format" if "\0" in text else f"has no {kind} in PEM format"
        raise ValueError(f"{path} {cause}")
    return text.encode("ascii", "ignore").decode() if is_utf16 else None


def parse_token(text: str) -> str:
    """Return the trimmed token, which may be empty. The ValueError never contains the token."""
    token = match[0] if (match := _TRIMMED.search(text)) else ""
    for pattern, cause in _TOKEN_FAULTS:
        if re.search(pattern, token):
            raise ValueError(f"the token {cause}")
    return token


class TokenFile:
    """A source of tokens. It keeps the last valid token, because another process may be rewriting the file."""

    def __init__(self, path: str) -> None:
        self._path, self._last = path, ""

    def __call__(self) -> str:
        try:
            self._last = self._read()
        except OSError, ValueError:
            if not self._last:
                raise
        return self._last

    def _read(self) -> str:
        text, _ = _read_text(self._path, _MAX_TOKEN_FILE, allow_utf16=True)
        try:
            token = parse_token(text)
        except ValueError as e:
            raise ValueError(f"{self._path}: {e}") from None
        if not token:
            raise ValueError(f"{self._path}: the token is empty")
        return token


def variable(name: str) -> str | None:
    """Return a trimmed environment variable, or None if it is unset or blank."""
    return os.environ.get(name, "").strip() or None


def boolean_variable(name: str) -> bool:
    value = variable(name) or "false"
    if value.lower() in ("true", "t", "yes", "y", "on", "1"):
        return True
    if value.lower() in ("false", "f", "no", "n", "off", "0"):
        return False
    raise InvalidError(f'{name} must be true or false, got "{value}"')
