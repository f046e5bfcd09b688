"""Warns about an application's name that coord would mistake for one of its own.

Such a name is not rejected, because an error would lock users out of the data that is stored under it.
"""

from typing import Literal

from coord._consensus.names import NameKind, parse_election, parse_job, parse_lock
from coord._features.calls.caller import Caller, CallerVar
from coord._logs.logs import Log
from coord._logs.warn_once import WarnOnce

#: For each use of a name: its parser, the kind of an ordinary name, and the log.
_USES = {
    "lock": (parse_lock, NameKind.LOCK, Log("coord.locks")),
    "job": (parse_job, NameKind.JOB, Log("coord.jobs")),
    "election": (parse_election, NameKind.ELECTION, Log("coord.locks")),
}
#: By use and kind, because an application can compute any number of names.
_WARNED: CallerVar[WarnOnce] = CallerVar(WarnOnce, per_lifetime=False)


def warn_if_reserved(caller: Caller, use: Literal["lock", "job", "election"], name: str) -> None:
    """Log a warning if `name` is the coordinator's first reserved name of its kind. Never blocks."""
    parse, ordinary, log = _USES[use]
    kind = parse(name).kind
    if kind is ordinary:
        return
    if _WARNED.get(caller).is_first((use, kind)):
        log.warning(
            "The %s name %r is reserved, because coord uses names of that form for %s. The name works, but listings "
            "and metrics may omit or misreport it, and it may share a lock with coord. See 'Reserved names' in the "
            "manual before you rename it. This warning is logged once for each form.",
            use,
            name,
            kind.value,
        )
