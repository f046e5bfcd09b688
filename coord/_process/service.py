"""Recognizes a service: a process that its host certainly identifies as a deployed application.

A missing terminal proves nothing, because IDEs, scripts and `docker exec` provide none either. Container runtimes and
systemd start their main process in a new session. Its workers stay in that session, and other programs get their own.
"""

import os

from coord._platform import containers
from coord._platform.modules import imported
from coord._platform.platforms import session_id


def evidence() -> str:
    """Return a clause for messages that explains why this process is a service, or "" if it is not one."""
    if session := session_id():
        if session == 1 and containers.detected():
            return "it belongs to the container's main command"
        # Desktop programs run in the units of a user's own systemd, which sets MANAGERPID.
        if os.environ.get("SYSTEMD_EXEC_PID") == str(session) and "MANAGERPID" not in os.environ:
            return "it belongs to a systemd unit"
    settings = getattr(imported("django.conf"), "settings", None)
    if settings is None or not settings.configured:
        return ""
    # Django's runner restores DEBUG by assigning it, which looks explicit in settings that have no module.
    if settings.SETTINGS_MODULE is None and imported("django.test.runner"):
        return ""
    # False is also Django's default, which a script or a minimal project leaves unchanged.
    return "Django's DEBUG is false" if settings.is_overridden("DEBUG") and not settings.DEBUG else ""
