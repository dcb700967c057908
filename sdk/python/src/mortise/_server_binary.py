"""Finds the server for DevServer. The Java and TypeScript SDKs search in the same order."""

import platform
import shutil
from importlib import metadata

from ._errors import MortiseError
from ._input import variable

_PACKAGE = "mortise-lock-test-server"


def find_binary() -> str:
    """Return MORTISE_BIN, or else the binary of the test-server package, or else mortise in the PATH."""
    if binary := variable("MORTISE_BIN") or _packaged_binary() or shutil.which("mortise"):
        return binary
    system, machine = platform.system(), platform.machine()
    if system not in ("Linux", "Darwin") or machine not in ("x86_64", "aarch64", "arm64"):
        raise MortiseError(
            f"there is no test server for {system} on {machine}; "
            "run the tests on Linux (also in WSL) or macOS, on amd64 or arm64"
        )
    raise MortiseError(
        "cannot find the test server; install mortise-lock[testing], set MORTISE_BIN, or add mortise to the PATH"
    )


def _packaged_binary() -> str | None:
    try:
        package = metadata.distribution(_PACKAGE)
        version = metadata.version("mortise-lock")
    except metadata.PackageNotFoundError:
        return None
    if package.version != version:
        raise MortiseError(
            f"{_PACKAGE} {package.version} does not match mortise-lock {version}; use the same version of both"
        )
    return str(package.locate_file("mortise_test_server/mortise"))
