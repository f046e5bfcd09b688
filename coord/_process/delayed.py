"""Calls a function later, without disturbing a process that has just been forked."""

import _thread
from collections.abc import Callable

from coord._logs.logs import blocking_logger
from coord._platform import forks, green_threads
from coord._platform.sleeping import current_sleep
from coord._process import gunicorn, uwsgi

#: Seconds between two checks of whether a call is still postponed.
_POLL_SECONDS = 0.05


def call_later(
    seconds: float, function: Callable[[], object], *, not_while: Callable[[], bool] = bool, if_skipped: str = ""
) -> None:
    """Call `function` on a new thread after at least `seconds`. Safe in a child's fork hook.

    Nothing is started if the child is about to exec, because a `preexec_fn` may make calls that require a
    single-threaded process.

    not_while: postpones the call for as long as it returns true.
    if_skipped: the warning to log if the call is skipped, because gevent was imported and patched threads meanwhile.
    """
    if forks.is_about_to_exec():
        return
    call = green_threads.on_this_hub(function)
    sleep = current_sleep()  # now, because a native thread must not use gevent's function after a later patch

    def wait_and_call() -> None:
        sleep(seconds)
        # If gevent patched the process during the call, `function` would start greenlets that die with this thread.
        while not_while() or (green_threads.may_patch_later() and gunicorn.has_loaded() is False):
            sleep(_POLL_SECONDS)
        if not call() and if_skipped:
            blocking_logger("coord.host").warning(if_skipped)

    # `Thread.start` would wait for the thread. Under gevent, that would run the parent's greenlets inside the hook.
    # And while `threading` knows of a second thread, gevent's patches break the locks of the imports in progress.
    with uwsgi.blocking_sighup():
        _thread.start_new_thread(wait_and_call, ())
