"""Notices a coordinator that declares background work, but that the application never starts or uses."""

from __future__ import annotations

import weakref
from typing import TYPE_CHECKING

from coord._features.calls import serving
from coord._platform import forks, frameworks, uwsgi
from coord._platform.logs import Log

if TYPE_CHECKING:
    from coord._features.calls.caller import Caller

_log = Log("coord.host")

#: Set by the pytest plugin, because tests import jobs without running them.
is_testing = False


def expect_start(caller: Caller) -> None:
    """Check later that the coordinator has started. Never blocks, and is safe in a fork hook."""
    rule = caller.serving
    if rule.expects_start or rule.always or uwsgi.forks_without_hooks():
        return
    is_wanted = rule.explicit and bool(rule.wanted)
    if is_wanted or not is_testing:
        rule.expects_start, find = True, weakref.ref(caller)
        # A short script ends sooner, and stays quiet.
        seconds = forks.SETTLE_SECONDS if is_wanted else 3 * serving.UNSERVED_SECONDS
        forks.call_later(seconds, lambda: _check(find()))


def _check(caller: Caller | None) -> None:
    if caller is None or not (work := caller.activities(served=True)):
        return
    rule, starter = caller.serving, caller.starter
    if rule.always or (starter is not None and not starter.is_idle):
        return
    if rule.explicit and starter is not None:
        # Connecting does not make this handle serve, and lets it ask the group whether another process does.
        if rule.exemption() is None or frameworks.role() is None:
            starter.connect_soon()
    elif rule.exemption() is None:
        _log.warning(
            "%s declares %s, but runs none of this work, because its coordinator has not started. Call start() when "
            "the application is loaded, or use a plugin from coord.contrib. If only other processes should run the "
            "work, set COORD_SERVE=0.",
            *(caller.name, ", ".join(work)),
        )
