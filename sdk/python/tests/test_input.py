"""Token files, PEM files and environment variables, as people save and type them."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest
from conftest import NO_CERT, TOKEN, disconnect

import mortise

Connect = Callable[..., mortise.Client]

PEM_OPTIONS = ("ca_file", "cert_file", "key_file")
NOT_UTF8 = "is not UTF-8 text; save the file as UTF-8"


def pem(option: str) -> str:
    return Path(os.environ[f"MORTISE_{option.upper()}"]).read_text()


@pytest.fixture
def token_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("MORTISE_AUTH_TOKEN_FILE", str(tmp_path / "token"))
    return tmp_path / "token"


@pytest.mark.parametrize("form", ["\ufeff{}\r\n", "\u00a0{} \n\n", "{}".ljust(60_000)], ids=["mark", "spaces", "long"])
def test_token_variation(connect: Connect, name: str, token_file: Path, form: str) -> None:
    token_file.write_bytes(form.format(TOKEN).encode())
    assert connect(**NO_CERT).lock(name).release()
    assert connect(token=form.format(TOKEN), **NO_CERT).lock(name).release()


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b" \n", "is empty"),
        ("secret".encode("utf-16-le"), NOT_UTF8),
        (b"secret\xe9", NOT_UTF8),
        (b'"secret"\n', "is in quotes"),
        (b"bearer secret", 'starts with "Bearer"'),
        (b"secret\nsecret", "more than one line"),
        (b"secret secret", "printable ASCII without spaces"),
    ],
)
def test_token_is_refused_with_the_cause(connect: Connect, token_file: Path, content: bytes, cause: str) -> None:
    token_file.write_bytes(content)
    with pytest.raises(mortise.DeniedError, match=cause) as error:
        connect(**NO_CERT).connect(timeout=30)
    assert str(token_file) in str(error.value)
    assert "secret" not in str(error.value).replace(str(token_file), "")


def test_token_in_code_is_refused_with_the_cause(connect: Connect) -> None:
    with pytest.raises(mortise.DeniedError, match="is in quotes"):
        connect(token=f"'{TOKEN}'", **NO_CERT).connect(timeout=30)


def test_token_file_keeps_its_last_valid_token(connect: Connect, name: str, token_file: Path) -> None:
    token_file.write_text(TOKEN)
    client = connect(**NO_CERT)
    assert client.lock(name).release()
    for damage in (lambda: token_file.write_text(""), token_file.unlink):
        damage()
        disconnect(client)
        assert client.lock(name).release()


def test_files_have_limits(connect: Connect, token_file: Path) -> None:
    token_file.write_text(TOKEN.ljust((64 << 10) + 1))
    with pytest.raises(mortise.DeniedError, match="token is larger than the limit of 64 KiB"):
        connect(**NO_CERT).connect(timeout=30)
    for option in PEM_OPTIONS:
        token_file.write_text(pem(option).ljust((1 << 20) + 1, "\n"))
        with pytest.raises(mortise.InvalidError, match="token is larger than the limit of 1 MiB"):
            connect(**{option: token_file})


@pytest.mark.parametrize("start", [b"\xef\xbb\xbf", b"# caf\xe9\r\n"])
def test_pem_variation(connect: Connect, name: str, tmp_path: Path, start: bytes) -> None:
    for option in PEM_OPTIONS:
        (tmp_path / option).write_bytes(start + pem(option).replace("\n", "\r\n").encode())
    assert connect(**{option: tmp_path / option for option in PEM_OPTIONS}).lock(name, timeout=30).release()


def test_concatenated_pem_files_have_marks(connect: Connect, name: str, tmp_path: Path) -> None:
    (tmp_path / "ca").write_bytes(f"\ufeff{pem('cert_file')}\ufeff{pem('ca_file')}".encode())
    assert connect(ca_file=tmp_path / "ca").lock(name, timeout=30).release()


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_token_and_ca_in_utf16(connect: Connect, name: str, token_file: Path, encoding: str) -> None:
    ca_file = token_file.with_name("ca")
    token_file.write_text(f"\ufeff{TOKEN}\r\n", encoding)
    ca_file.write_text(f"\ufeff# café\r\n{pem('cert_file')}\ufeff{pem('ca_file')}", encoding)
    assert connect(ca_file=ca_file, **NO_CERT).lock(name, timeout=30).release()


def test_ca_may_be_a_trusted_certificate(connect: Connect, name: str, tmp_path: Path) -> None:
    """OpenSSL accepts this kind of block in a file, but not in the cadata of ssl."""
    (tmp_path / "ca").write_text(pem("ca_file").replace(" CERTIFICATE", " TRUSTED CERTIFICATE"))
    assert connect(ca_file=tmp_path / "ca").lock(name, timeout=30).release()


@pytest.mark.parametrize("option", PEM_OPTIONS)
def test_pem_is_refused_with_the_cause(connect: Connect, tmp_path: Path, option: str) -> None:
    encrypted = pem("key_file").replace("PRIVATE", "ENCRYPTED PRIVATE")
    for content, cause in [
        (pem(option).encode("utf-16-le" if option == "ca_file" else "utf-16"), NOT_UTF8),
        (b"", "has no .* in PEM format"),
        (encrypted.encode(), "has no (certificate|unencrypted private key) in PEM format"),
    ]:
        (tmp_path / "bad").write_bytes(content)
        with pytest.raises(mortise.InvalidError, match=f"bad {cause}"):
            connect(**{option: tmp_path / "bad"})


def test_key_needs_a_certificate(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    connect(cert_file=None)  # also cancels MORTISE_KEY_FILE
    monkeypatch.delenv("MORTISE_CERT_FILE")
    with pytest.raises(mortise.InvalidError, match="key_file requires cert_file"):
        connect()


def test_variables_are_trimmed(connect: Connect, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for variable in ("HTTP_ENDPOINTS", "CA_FILE", "CERT_FILE", "KEY_FILE", "AUTH_TOKEN_FILE", "CLUSTER_ID"):
        monkeypatch.setenv(f"MORTISE_{variable}", f" {os.environ.get(f'MORTISE_{variable}', '')}\r")
    assert connect().lock(name, timeout=30).release()


def test_options_are_normalized() -> None:
    config = mortise.Client([" http://localhost/locks\r"], cluster_id=" 00AB\n")._config
    assert (config.endpoints[0].url, config.cluster_id) == ("http://localhost/locks", "00ab")


def test_boolean_spellings(monkeypatch: pytest.MonkeyPatch) -> None:
    def allows(value: str) -> bool:
        monkeypatch.setenv("MORTISE_ALLOW_PLAINTEXT_TOKEN", value)
        return mortise.Client.from_env()._config.allow_plaintext_token

    assert all(map(allows, ["True", "t", "YES", "y", " on\r", "1"]))
    assert not any(map(allows, ["False", "f", "NO", "n", "off ", "0", " "]))
    with pytest.raises(mortise.InvalidError, match='PLAINTEXT_TOKEN must be true or false, got "maybe"'):
        allows("maybe")
