"""The ways in which synchronous code learns of a loss.

Each function is called at the start of a run, and returns the check that the run makes before each row.
"""

import contextvars
import threading
from concurrent.futures import ThreadPoolExecutor

import coord

#: The election of the leader loop that runs beside the jobs.
LEADER_LOOP = "leader-loop"
_INVALID = ("SUSPENDED", "EXPIRED")


def held(worker, hold):
    return lambda: not hold.held()


def stopping(worker, hold):
    return hold.stopping.is_set


def stopping_wait(worker, hold):
    return lambda: hold.stopping.wait(0.1)


def lost(worker, hold):
    return hold.lost.is_set


def on_lost(worker, hold):
    event = threading.Event()
    hold.on_lost(lambda reason: event.set())
    return event.is_set


def held_on_thread(worker, hold):
    return lambda: not _on_thread(hold.held)


def session_change(worker, hold):
    event = threading.Event()
    worker.here.session.on_change(lambda state: state in _INVALID and event.set())
    return event.is_set


def session_state(worker, hold):
    return lambda: worker.here.session.state in _INVALID


def session_id(worker, hold):
    first = worker.here.session.id
    return lambda: worker.here.session.id != first


def is_leader(worker, hold):
    return lambda: not worker.election.is_leader


def leader_stopping(worker, hold):
    return worker.term.stopping.is_set


def skipped_call(worker, hold):
    call = worker.here.leader_only(LEADER_LOOP)(lambda: True)

    def is_skipped():
        try:
            return not call()
        except coord.CoordError:
            return True

    return is_skipped


def copied_context(worker, hold):
    check = is_leader(worker, hold)
    return lambda: _on_thread(contextvars.copy_context().run, check)


def nothing(worker, hold):
    return lambda: False


OF_LEADER_LOOP = (is_leader, leader_stopping, skipped_call, copied_context)
OF_SESSION = (session_change, session_state, session_id)


def _on_thread(function, *arguments):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *arguments).result()
