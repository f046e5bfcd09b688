"""The columns of the table. Each function starts a scenario, injects a fault, waits for its effects, and heals it."""

import json
import re
import signal
import time

from real.promises.journal import OLD
from real.promises.kinds import (
    ALL,
    COMMANDS,
    PLAIN_JOBS,
    TRANSFERABLE,
    WATCHING_EXPIRY,
    WATCHING_LEADER_LOOP,
    WATCHING_SESSION,
)
from real.promises.signals import LEADER_LOOP
from support import pausing

#: The shortened TTL, which is also the lock-delay. It leaves 4 s between `stopping` and the successor.
SESSION_TTL = 8
#: The kinds that get a signal however briefly their session is invalid.
_ALWAYS_TOLD = ALL - PLAIN_JOBS - {"once-session-state"}


def partition(scenario):
    scenario.start()
    scenario.backend.partition()
    scenario.await_successors(ALL)
    scenario.journal.announce("healed")
    scenario.backend.heal()
    scenario.await_signals(ALL - PLAIN_JOBS)


def brief_outage(scenario):
    """Restart the group as soon as the lease has expired, so that the recovery races with `stopping`."""
    scenario.start()
    _outage(scenario, until_told={"once-held", "schedule-held"})


def short_outage(scenario):
    """Restart the group after `stopping`, but within `session_grace`."""
    scenario.start()
    _outage(scenario, until_told=ALL - PLAIN_JOBS - WATCHING_EXPIRY)


def long_outage(scenario):
    """Restart the group after the workers have given up their sessions."""
    scenario.start(f"session_grace={SESSION_TTL}")
    # The session's id changes only when the group responds.
    _outage(scenario, until_told=ALL - PLAIN_JOBS - {"once-session-id"}, until_state=["EXPIRED"])


def _outage(scenario, until_told, until_state=("SUSPENDED", "EXPIRED")):
    scenario.backend.stop()
    scenario.await_session(*until_state)
    scenario.await_signals(until_told)
    scenario.journal.announce("healed")
    scenario.backend.restart()
    _await_recovery(scenario)


def pause(scenario):
    scenario.start()
    pausing.pause(scenario.workers[OLD].pid)
    scenario.await_successors(ALL - COMMANDS)
    _resume(scenario)
    scenario.await_signals(_ALWAYS_TOLD - COMMANDS)


def lone_pause(scenario):
    """Pause the only worker that runs any work, for longer than its session and the lock-delay."""
    scenario.start(has_rival=False)
    pausing.pause(scenario.workers[OLD].pid)
    time.sleep(2 * SESSION_TTL + 2)  # no process writes to the journal meanwhile
    _resume(scenario)
    _await_recovery(scenario)
    time.sleep(6)  # a process has 5 s to renew after a pause, so a needless signal could come that late


def _resume(scenario):
    scenario.journal.announce("healed")
    scenario.workers[OLD].send_signal(signal.SIGCONT)


def _await_recovery(scenario):
    """Wait for a valid session. A leadership never survives its lease, so a leader loop also has to start again."""
    scenario.await_session("VALID")
    scenario.await_successors({LEADER_LOOP})


def kill(scenario):
    scenario.start()
    scenario.kill(OLD)
    scenario.await_successors(ALL)


def failed_health_check(scenario):
    scenario.journal.announce("check-health")
    scenario.start()  # the check fails from the step "fault" to the step "healed"
    scenario.await_successors(ALL - COMMANDS - {"schedule-plain"})
    scenario.journal.announce("healed")
    scenario.await_signals(_ALWAYS_TOLD - COMMANDS)


def release(scenario):
    """End the sessions of the worker and of its commands, as an operator."""
    scenario.start()
    in_worker = next(kind for kind in scenario.kinds if kind not in COMMANDS)
    for lock, kind in _locks(scenario).items():
        if kind in COMMANDS | {in_worker}:
            scenario.command("lock", "release", lock)
    scenario.await_successors(ALL - {"schedule-plain"})
    scenario.await_signals(_ALWAYS_TOLD)


def revocation(scenario):
    """End each hold that its work watches, as an operator, and keep the sessions."""
    kinds = ALL - PLAIN_JOBS - WATCHING_SESSION - WATCHING_LEADER_LOOP - {LEADER_LOOP}
    scenario.start()
    for lock, kind in _locks(scenario).items():
        if kind in kinds:
            scenario.command("lock", "release", "--keep-session", lock)
    scenario.await_successors(kinds)
    scenario.await_signals(kinds)


def _locks(scenario):
    """Return the kind of work for each lock. Of the two locks of a per-key job, only the key's lock is included."""
    names = sorted(lock["name"] for lock in json.loads(scenario.command("lock", "ls", "-o", "json")))
    locks = {re.sub(r"^(once|shard|election):|/.*", "", name): name for name in names}
    return {name: kind for kind, name in locks.items()}


def transfer(scenario):
    scenario.start()
    for election in sorted(TRANSFERABLE):
        scenario.command("election", "transfer", election)
    scenario.await_successors(TRANSFERABLE)


def shutdown(scenario):
    scenario.start()
    scenario.journal.announce(f"stop-{OLD}")
    scenario.await_successors(ALL)
    scenario.await_signals(ALL - PLAIN_JOBS - {"once-session-id"})


def clean_shutdown(scenario):
    """Let all work finish during the stop, which can then close the session."""
    scenario.journal.announce("long-grace")
    scenario.start()
    scenario.journal.announce(f"stop-{OLD}")
    scenario.await_signals({LEADER_LOOP})
    scenario.journal.announce("finish")
    scenario.await_successors(ALL)
    scenario.await_signals(ALL)
