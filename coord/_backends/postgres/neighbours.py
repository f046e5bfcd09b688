"""Closes the sessions of processes that have died on this machine, so that their locks pass on without a wait.

Each process records its identity in a lock file, which is named after its sessions' instance number. The log therefore
needs no more rows or fields. A session without such a file expires normally.
"""

import math
from collections.abc import Callable

from coord._consensus.machine import commands
from coord._consensus.machine.state_machine import Machine
from coord._consensus.wire.owner_names import shown
from coord._host.processes import (
    POLL_SECONDS_MAX,
    POLL_SECONDS_MIN,
    ProcessIdentity,
    is_abandoned,
    is_local,
    look_up,
    poll_exits,
)
from coord._logs.logs import Log

_log = Log("coord.session")


class Neighbours:
    def __init__(self, instance: int, lock_names: Callable[[], list[str]] = list) -> None:
        """`instance` is the instance number of this process's sessions. `lock_names` lists the locks in use."""
        self._lock_names = lock_names
        self._instance = instance
        #: By live session: its process, or None if that is not known to be on this machine.
        self._processes: dict[int, ProcessIdentity | None] = {}
        self._checked_at = -math.inf
        #: When `closings` must be called even if the loop has no other work.
        self.due = math.inf

    def closings(self, machine: Machine, now: float) -> list[bytes]:
        """Return the commands that close the sessions of dead processes. If they are lost, later calls repeat them."""
        if now < self._checked_at + POLL_SECONDS_MIN:
            return []
        self._checked_at = now
        self.due = math.inf
        known = self._processes
        self._processes = {
            session.id: known[session.id] if session.id in known else self._find(session.instance)
            for session in machine.sessions.values()
        }
        # Only /proc shows a process that has died but has not been reaped, and reading it is expensive. All workers
        # poll, so each one checks the new sessions and those that may block it, and only samples the others.
        urgent = self._processes.keys() - known.keys()
        urgent.update(hold.session for name in set(self._lock_names()) for hold in machine.locks.holders(name))
        exited = poll_exits(filter(None, map(self._processes.get, urgent)))
        exited |= poll_exits(filter(None, self._processes.values()), is_urgent=False)
        closings = []
        for session in machine.sessions.values():
            if (process := self._processes[session.id]) is None:
                continue
            if session.requests:
                self.due = now + POLL_SECONDS_MAX
            # A process that stops removes its file, and has closed its session in a row that may still be unread.
            if process in exited and is_abandoned(session.instance):
                # A queue's child for one job normally exits without closing its session, but has no locks by then.
                log = _log.info if session.requests else _log.debug
                log("Ending the session of %s because its process has exited", shown(session.owner))
                closings.append(commands.close_dead_session(session.id))
        return closings

    def is_oldest(self, machine: Machine) -> bool:
        """Return whether this process has the oldest session on this machine."""
        sessions = machine.sessions.values()
        local = [one for one in sessions if self._processes.get(one.id) or one.instance == self._instance]
        return bool(local) and min(local, key=lambda one: one.opened).instance == self._instance

    def _find(self, instance: int) -> ProcessIdentity | None:
        process = None if instance == self._instance else look_up(instance)
        return process if process is not None and is_local(process) else None
