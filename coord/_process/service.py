"""Recognizes a service: a process that its host certainly identifies as a deployed application.

A missing terminal proves nothing, because IDEs, scripts and `docker exec` provide none either. Container runtimes and
systemd start their main process in a new session. Its workers stay in that session, and other programs get their own.
An init in a container may start another session for the command.
"""

import os
import signal
import sys
from typing import NamedTuple

from coord._platform import containers
from coord._platform.files import read_bytes
from coord._platform.interrupts import ignoring
from coord._platform.modules import imported
from coord._platform.platforms import session_id

#: How the names of inits start. An init's command is its first child, and its later children may be adopted orphans.
_INITS = (b"dumb-init", b"tini", b"docker-init", b"podman-init", b"catatonit", b"s6-svscan", b"s6-supervise", b"runit")
#: The processes through which s6 and runit run each of their services.
_SUPERVISORS = (b"s6-supervise", b"runsv")


class _Process(NamedTuple):
    name: bytes
    parent: int
    session: int
    #: POSIX requires a shell with job control to ignore SIGTSTP. A shell that runs a script does not.
    is_interactive_shell: bool


def evidence() -> str:
    """Return a clause for messages that explains why this process is a service, or "" if it is not one."""
    if is_container_command():
        return "it belongs to the container's main command"
    # Desktop programs run in the units of a user's own systemd, which sets MANAGERPID.
    session = session_id()
    if session and os.environ.get("SYSTEMD_EXEC_PID") == str(session) and "MANAGERPID" not in os.environ:
        return "it belongs to a systemd unit"
    settings = getattr(imported("django.conf"), "settings", None)
    if settings is None or not settings.configured:
        return ""
    # Django's runner restores DEBUG by assigning it, which looks explicit in settings that have no module.
    if settings.SETTINGS_MODULE is None and imported("django.test.runner"):
        return ""
    # False is also Django's default, which a script or a minimal project leaves unchanged.
    return "Django's DEBUG is false" if settings.is_overridden("DEBUG") and not settings.DEBUG else ""


def is_container_command() -> bool:
    """Return whether this process belongs to a container's main command, and no user has typed it in a shell there."""
    session = session_id()
    if not session or not containers.detected():
        return False
    # Only Linux has /proc. It may also hide the processes of other users, and any process may exit meanwhile.
    with ignoring(OSError):
        if _is_typed(session):
            return False
    with ignoring(OSError):
        while session > 1:
            session = _session_of_init(session)
    return session == 1


def _is_typed(session: int) -> bool:
    """Return whether an interactive shell leads this process's session, or is one of its ancestors."""
    pid = os.getppid()
    while pid:
        process = _read(pid)
        if process.is_interactive_shell:
            return True
        pid = process.parent
    return session != os.getpid() and _read(session).is_interactive_shell


def _session_of_init(session: int) -> int:
    """Return the session of the init that has started `session`, or 0 if no init has started it."""
    leader = _read(session)
    parent = _read(leader.parent)
    if leader.name in _SUPERVISORS:
        return parent.session
    if not parent.name.startswith(_INITS):
        return 0
    children = read_bytes(f"/proc/{leader.parent}/task/{leader.parent}/children").split()
    return parent.session if children and int(children[0]) == session else 0


def _read(pid: int) -> _Process:
    if sys.platform == "win32":
        raise FileNotFoundError("Windows has no /proc")
    head, _, tail = read_bytes(f"/proc/{pid}/stat").rpartition(b")")
    fields = tail.split()
    parent, session, terminal, ignored = (int(fields[index]) for index in (1, 3, 4, 30))
    return _Process(head.partition(b"(")[2], parent, session, bool(terminal and ignored >> (signal.SIGTSTP - 1) & 1))
