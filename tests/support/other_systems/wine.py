"""`python tests wine [PYTEST ARGUMENT ...]`: runs tests on a Windows Python under Wine.

The first run installs Wine with apt-get, which needs root, and Python with micromamba. Everything but Wine itself is
kept in .tox/wine. Each run installs the checkout again, with the pip of that Python.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from support.checkout import ROOT, ported_files

_VERSION = "3.15"
_HOME = ROOT / ".tox" / "wine"
_PYTHON = _HOME / "python"
_PACKAGES = [
    "pytest",
    "pytest-xdist",
    "hypothesis",
    "httpx",
    "urllib3",
    "django",
    "flask",
    "uvicorn",
    "psycopg[binary]",
]
# The compiled part of pydantic 2 does not load under Wine 8.
_PACKAGES += ["fastapi==0.115.12", "starlette==0.46.2", "pydantic==1.10.27"]
#: pip evaluates environment markers for the system that it runs on, so it would not download these.
_WINDOWS_ONLY = ["colorama", "tzdata", "pip"]
#: The tests of the platform layer, and the conformance suite on every entry point that needs no other server.
_DEFAULT_RUNS = (["-n", "1", "-m", "", *ported_files()], ["-n", "3", "tests/real/conformance"])


def main():
    os.environ.update(
        LC_ALL="C.UTF-8",  # Wine translates file names with this encoding
        WINEDEBUG="-all",
        WINEDLLOVERRIDES="mscoree,mshtml,winemenubuilder.exe,winedbg.exe=",  # no dialogs or menu entries
        WINEPATH=_windows_path(_PYTHON / "Library" / "bin"),
        WINEPREFIX=str(_HOME / "prefix"),
    )
    _install_wine()
    _install_python()
    try:
        _wine("winecfg", "-v", "win10").check_returncode()
        _install_checkout()
        runs = [sys.argv[1:]] if sys.argv[1:] else _DEFAULT_RUNS
        return max(_wine(_PYTHON / "Scripts" / "pytest.exe", *arguments).returncode for arguments in runs)
    finally:
        subprocess.run(["wineserver", "--kill"], check=False)  # only the server of this prefix


def _install_wine():
    if shutil.which("wine") is None:
        subprocess.run(["apt-get", "update"], check=True)
        subprocess.run(["apt-get", "install", "--yes", "--no-install-recommends", "wine", "wine64"], check=True)


def _install_python():
    if not (_PYTHON / "python.exe").exists():
        if shutil.which("micromamba") is None:
            sys.exit("Cannot install a Windows Python, because micromamba is not on PATH. Install it first.")
        source = ["--platform", "win-64", "--channel", "conda-forge", f"python={_VERSION}"]
        subprocess.run(["micromamba", "create", "--quiet", "--yes", "--prefix", _PYTHON, *source], check=True)
    shutil.rmtree(_PYTHON / "lib", ignore_errors=True)  # its name differs from "Lib" only in case
    (_PYTHON / "DLLs" / "_wmi.pyd").unlink(missing_ok=True)  # Wine 8 aborts in it


def _install_checkout():
    """Download on Linux, which has the user's pip configuration, and install under Wine, which creates coord.exe."""
    with tempfile.TemporaryDirectory() as directory:
        wheels = Path(directory)
        pip = [sys.executable, "-m", "pip", "-qq"]
        subprocess.run([*pip, "wheel", "--no-deps", "--wheel-dir", wheels, ROOT], check=True)
        (wheel,) = wheels.iterdir()
        target = ["--platform", "win_amd64", "--python-version", _VERSION, "--only-binary", ":all:"]
        subprocess.run([*pip, "download", *target, "--dest", wheels, wheel, *_PACKAGES, *_WINDOWS_ONLY], check=True)
        pip = [_PYTHON / "python.exe", _windows_path(next(wheels.glob("pip-*.whl")) / "pip"), "--quiet"]
        install = [*pip, "install", "--no-compile", "--no-warn-script-location", "--no-index"]
        _wine(*install, "--force-reinstall", "--no-deps", _windows_path(wheel)).check_returncode()
        _wine(*install, "--find-links", _windows_path(wheels), _windows_path(wheel), *_PACKAGES).check_returncode()


def _wine(*command):
    # Python cannot start under Wine if a standard stream is a file, so all three are pipes.
    script = 'set -o pipefail; true | wine "$@" 2>&1 | cat'
    return subprocess.run(["bash", "-c", script, "bash", *command], cwd=ROOT, check=False)


def _windows_path(path):
    return "Z:" + str(path).replace("/", "\\")


if __name__ == "__main__":
    sys.exit(main())
