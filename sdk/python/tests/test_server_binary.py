"""How DevServer finds its binary. `make release-test` installs the real packages."""

from importlib import metadata

import pytest

from mortise import MortiseError
from mortise.testing import DevServer


@pytest.fixture(autouse=True)
def no_server(tmp_path, monkeypatch):
    monkeypatch.delenv("MORTISE_BIN", raising=False)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))


def write_program(path, status):
    """Write a program whose exit status shows that DevServer has chosen it."""
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"#!/bin/sh\nexit {status}\n")
    path.chmod(0o755)


def install_package(site, monkeypatch, version):
    info = site / f"mortise_lock_test_server-{version}.dist-info"
    info.mkdir(parents=True)
    (info / "METADATA").write_text(f"Name: mortise-lock-test-server\nVersion: {version}\n")
    write_program(site / "mortise_test_server/mortise", 12)
    monkeypatch.syspath_prepend(site)


def test_order_of_lookup(tmp_path, monkeypatch):
    pytest.raises(MortiseError, DevServer).match(r"install mortise-lock\[testing\]")
    write_program(tmp_path / "bin/mortise", 13)
    pytest.raises(MortiseError, DevServer).match("status 13")
    install_package(tmp_path / "site", monkeypatch, metadata.version("mortise-lock"))
    pytest.raises(MortiseError, DevServer).match("status 12")
    write_program(tmp_path / "configured", 11)
    monkeypatch.setenv("MORTISE_BIN", str(tmp_path / "configured"))
    pytest.raises(MortiseError, DevServer).match("status 11")


def test_package_of_another_version(tmp_path, monkeypatch):
    install_package(tmp_path / "site", monkeypatch, "0.0.1")
    pytest.raises(MortiseError, DevServer).match(r"0\.0\.1 does not match")


def test_unsupported_platform(monkeypatch):
    monkeypatch.setattr("platform.system", lambda: "Windows")
    pytest.raises(MortiseError, DevServer).match("no test server for Windows")
