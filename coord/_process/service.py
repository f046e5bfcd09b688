"""Recognizes a service: a process that its host certainly identifies as a deployed application.

A missing terminal proves nothing, because IDEs, scripts and `docker exec` provide none either. Container runtimes and
systemd start their main process in a new session. Its workers stay in that session, and other programs get their own.
An init in a container may start another session for the command.
"""

import os

from coord._platform import containers, process_tree
from coord._platform.interrupts import ignoring
from coord._platform.modules import imported
from coord._platform.platforms import session_id

#: How the names of inits start. An init's command is its first child, and its later children may be adopted orphans.
_INITS = (b"dumb-init", b"tini", b"docker-init", b"podman-init", b"catatonit", b"s6-svscan", b"s6-supervise", b"runit")
#: The processes through which s6 and runit run each of their services.
_SUPERVISORS = (b"s6-supervise", b"runsv")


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
        process = process_tree.read(pid)
        if process.is_interactive_shell:
            return True
        pid = process.parent
    return session != os.getpid() and process_tree.read(session).is_interactive_shell


def _session_of_init(session: int) -> int:
    """Return the session of the init that has started `session`, or 0 if no init has started it."""
    leader = process_tree.read(session)
    parent = process_tree.read(leader.parent)
    if leader.name in _SUPERVISORS:
        return parent.session
    is_command = parent.name.startswith(_INITS) and process_tree.first_child(leader.parent) == session
    return parent.session if is_command else 0
