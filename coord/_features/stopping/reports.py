"""Logs the code that delays a stop, or that is still running after it."""

from functools import partial

from coord._features.calls.caller import Caller
from coord._logs.logs import Log
from coord._process.exit_threads import has_children

_log = Log("coord.jobs")
_locks_log = Log("coord.locks")

#: An exit that waits longer than this for child processes is reported. gunicorn and Kubernetes would have killed it.
_CHILDREN_SECONDS = 30.0
#: The number of blocks that a warning names.
_NAMED_MAX = 20


def warn_if_children_keep_running(caller: Caller) -> None:
    """Warn later if the process is a supervisor whose main thread has only started its children, as in django-q."""
    if caller.serving.active and has_children():
        loop = caller.running_loop()
        message = (
            "%s no longer runs its schedules, leader functions and shard functions, because its main thread has "
            "ended. The process is only waiting for its child processes. To keep the work running, join them in the "
            "main thread."
        )
        loop.later(_CHILDREN_SECONDS, partial(_log.warning, message, loop.name))


def warn_about_blocks(caller: Caller, descriptions: set[str]) -> None:
    names = sorted(descriptions)
    if len(names) > _NAMED_MAX:
        names[_NAMED_MAX:] = [f"{len(names) - _NAMED_MAX} more"]
    _locks_log.warning(
        "%s is stopping, but this code is still running: %s. The session is kept, so other processes may have to wait "
        "until it expires. For a faster handover, return when `hold.stopping` or `leadership.stopping` is set. "
        "Blocks get that signal only after all jobs and leader functions have finished.",
        caller.running_loop().name,
        ", ".join(names),
    )
