"""`python tests macos [PYTEST ARGUMENT ...]`: runs tests on Linux without the facilities that macOS lacks.

The tests and their child processes have no /proc, no Linux-only functions, and macOS's default of 256 descriptors.
Their temporary directory has as long a path as on macOS, which leaves little room for the name of a socket.
The kernel is still Linux, so this tests coord's fallbacks and not macOS. It needs root or user namespaces.
"""

import os
import resource
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from support.checkout import ported_files

#: The README's entry point, the tests that depend most on the system, and the smoke tests of all other entry points.
_CONFORMANCE = ["from_env", "fork", "test_lock_interrupts", "test_asyncio", "test_constructors", "smoke"]
_PORTED = ported_files()
_SELECTED = " or ".join([*_CONFORMANCE, *(Path(file).name for file in _PORTED)])
#: tox.ini explains these options.
_PLUGINS = ["--disable-plugin-autoload", "-p", "xdist", "-p", "coord.testing.plugin"]
_DEFAULT = [*_PLUGINS, "-n", "2", "-k", _SELECTED, "tests/real/conformance", *_PORTED]
#: The form of TMPDIR on macOS, where /var is a symbolic link to /private/var.
_MACOS_TMPDIR = f"/var/folders/xx/{'x' * 30}/T"


def _make_long_directory(parent):
    """Return a value for TMPDIR that is as long as on macOS, both before and after its symbolic link is resolved."""
    link = Path(f"{parent}/".ljust(len(_MACOS_TMPDIR), "x"))
    target = Path(parent, "private", link.name)
    target.mkdir(parents=True)
    link.symlink_to(target)
    os.chmod(parent, 0o755)  # root runs PostgreSQL as another user
    return f"{link}/"


def main():
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    os.environ["PYTHONPATH"] = str(Path(__file__).with_name("macos_site"))
    namespaces = ["--mount"] if os.geteuid() == 0 else ["--mount", "--map-root-user"]
    hide_proc = ["sh", "-ec", 'mount -t tmpfs none /proc; exec "$@"', "sh"]
    # Not "python -m pytest", which would import ./coord instead of the installed one.
    pytest = str(Path(sys.executable).with_name("pytest"))
    # Ctrl-C reaches pytest too, which needs time to stop its servers.
    signal.signal(signal.SIGINT, lambda number, frame: None)
    with tempfile.TemporaryDirectory(prefix="coord-", dir="/tmp") as parent:
        os.environ["TMPDIR"] = _make_long_directory(parent)
        sys.exit(subprocess.call(["unshare", *namespaces, *hide_proc, pytest, *(sys.argv[1:] or _DEFAULT)]))


if __name__ == "__main__":
    main()
