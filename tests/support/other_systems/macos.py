"""`python tests macos [PYTEST ARGUMENT ...]`: runs tests on Linux without the facilities that macOS lacks.

The tests and their child processes have no /proc, no Linux-only functions, and macOS's default of 256 descriptors.
The kernel is still Linux, so this tests coord's fallbacks and not macOS. It needs root or user namespaces.
"""

import os
import resource
import sys
from pathlib import Path

#: The README's entry point, the tests that depend most on the system, and the smoke tests of all other entry points.
_SELECTED = "from_env or platform or fork or test_lock_interrupts or test_asyncio or smoke"
_DEFAULT = ["-n", "2", "-k", _SELECTED, "tests/real/conformance", "tests/real/platform"]


def main():
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    os.environ["PYTHONPATH"] = str(Path(__file__).with_name("macos_site"))
    namespaces = ["--mount"] if os.geteuid() == 0 else ["--mount", "--map-root-user"]
    hide_proc = ["sh", "-ec", 'mount -t tmpfs none /proc; exec "$@"', "sh"]
    # Not "python -m pytest", which would import ./coord instead of the installed one.
    pytest = str(Path(sys.executable).with_name("pytest"))
    os.execvp("unshare", ["unshare", *namespaces, *hide_proc, pytest, *(sys.argv[1:] or _DEFAULT)])


if __name__ == "__main__":
    main()
