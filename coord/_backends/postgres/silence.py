"""Detects dead sessions by how long this process has waited for their next renewal, on its own monotonic clock.

No wall clock is trusted for this. A report names the last renewal that was seen, and is ignored if another followed.
"""

import math

from coord._backends.postgres.state import LOST_SESSIONS, LogState, Renewal
from coord._consensus.machine.cluster_clock import NANOSECONDS


class SilenceTimer:
    def __init__(self) -> None:
        #: By session: its last renewal, and when this process started to wait for the next one.
        self._seen: dict[int, tuple[Renewal, float]] = {}
        #: When all counts were last started, which is after the row of the last recovery.
        self._restarted_at = math.inf
        #: No session can expire before this time.
        self.due = math.inf

    def restart(self, state: LogState, now: float) -> None:
        """Start all counts again, because the others may have been unable to renew while this process was."""
        self._seen = {session: (renewal, now) for session, renewal in state.renewals.items()}
        self._restarted_at = now
        self.due = now

    def renewed(self, state: LogState, session: int, now: float) -> None:
        if session not in self._seen:
            self.due = now  # a new process's first row can make other sessions overdue
        self._seen[session] = state.renewals[session], now
        self.due = min(self.due, now + state.silence_needed(session) / NANOSECONDS)

    def expired(self, state: LogState, now: float) -> list[tuple[int, int, int]]:
        """Return the reports that expire sessions or end a recovery, and update `due`."""
        self._seen = {session: seen for session, seen in self._seen.items() if session in state.renewals}
        reports, self.due = [], math.inf
        for report in self._reports(now):
            if (left := state.silence_needed(report[0]) - report[2]) <= 0:
                reports.append(report)
            else:
                self.due = min(self.due, now + left / NANOSECONDS)
        # The cluster time also ends a recovery, but it does not count the time before each new process's first row.
        if wait := state.recovery.wait:
            ends_at = self._restarted_at + wait / NANOSECONDS
            if now >= ends_at:
                reports.append((LOST_SESSIONS, state.recovery.position, wait))
            else:
                self.due = min(self.due, ends_at)
        return reports

    def unfinished(self, state: LogState, now: float) -> list[tuple[int, int, int]]:
        """Return the reports of a process that is stopping, which let the next process continue the count."""
        return [report for report in self._reports(now) if state.is_overdue(report[0])]

    def _reports(self, now: float) -> list[tuple[int, int, int]]:
        return [
            (session, renewal.position, renewal.silence + int((now - since) * NANOSECONDS))
            for session, (renewal, since) in self._seen.items()
        ]
