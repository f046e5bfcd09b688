"""Runs a script as another user, who can read this Python and the checkout wherever they are. Only root can do that."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import msgpack
import pytest

from support.checkout import ROOT, search_path

#: A uid that has no account.
OTHER_UID = 23456


def as_other_user(code: str, *arguments: str | Path, group: int = OTHER_UID) -> str:
    """Run `code` as `OTHER_UID`, and return its output. Skips the test if this process cannot change its user."""
    if os.geteuid() != 0 or subprocess.run(["unshare", "-m", "true"], capture_output=True, check=False).returncode:
        pytest.skip("platform: only root can become another user")
    become = ["setpriv", f"--reuid={OTHER_UID}", f"--regid={group}", "--clear-groups"]
    script = f'{_expose_paths()}exec "$@"'
    done = subprocess.run(
        ["unshare", "-m", "sh", "-euc", script, "sh", *become, sys.executable, "-c", code, *map(str, arguments)],
        env={**os.environ, "PYTHONPATH": search_path(), "HOME": "/"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def _expose_paths() -> str:
    """Return shell commands that make Python and the checkout reachable for other users, in this mount namespace only.
    Each private parent directory is covered by a public one that contains only the needed entry."""
    needed: dict[Path, set[str]] = {}
    libraries = Path(msgpack.__file__).parents[1]  # may be outside the virtual environment
    for path in {Path(sys.prefix), Path(sys.base_prefix), Path(os.path.realpath(sys.executable)), libraries, ROOT}:
        for parent in reversed(path.parents):
            if not parent.stat().st_mode & 0o001:
                needed.setdefault(parent, set()).add(path.relative_to(parent).parts[0])
    commands = ["mount --make-rprivate /"]
    for number, (closed, names) in enumerate(sorted(needed.items())):
        place, aside = shlex.quote(str(closed)), f"/tmp/coord-aside-{os.getpid()}-{number}"
        commands += [f"mkdir -p {aside}", f"mount --bind {place} {aside}", f"mount -t tmpfs -o mode=755 none {place}"]
        for name in map(shlex.quote, sorted(names)):
            commands += [f"mkdir {place}/{name}", f"mount --bind {aside}/{name} {place}/{name}"]
        commands += [f"umount {aside}", f"rmdir {aside}"]
    return "; ".join(commands) + "; "
