"""Keeps this process's copy in step with the log, and begins a new epoch if the database may have lost rows.

Invariant: the copy never goes back. If the log no longer contains the copy's last row, a second copy is built from the
snapshot. It replaces the first only once its tokens and log index are high enough.
"""

from collections.abc import Callable

from coord._backends.postgres.body import Body
from coord._backends.postgres.link import CLAIM_POSITION, CLAIMED, Fetch, Fetched, Page, Read, Row
from coord._backends.postgres.snapshots import Download
from coord._backends.postgres.state import LogState
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.wire.version import NEWEST
from coord._logs.logs import Log
from coord._member.epoch import gate_command, start_command
from coord._member.snapshots import Background
from coord.errors import ConfigurationError, CoordError
from coord.options import Options

_log = Log("coord.net")

_MISSING = (
    "the group's rows are missing from the schema coord. Finish restoring them. To start an empty group instead, "
    "delete its remaining rows from coord.log and coord.snapshot, and restart the application"
)


class Follower:
    """All methods run on the loop thread. They raise CoordError if the process cannot continue."""

    def __init__(
        self,
        options: Options,
        background: Background,
        apply: Callable[[Row], None],
        install: Callable[[LogState], None],
    ) -> None:
        """Create a follower. `apply` must apply a row to `state`, and `install` must replace `state`."""
        self._options, self._background, self._apply, self._install = options, background, apply, install
        self.state = LogState(options)
        #: The log is intact and contains the last row of `state`, so that commands may be appended.
        self.is_synced = False
        #: Set while the log is unusable, and asking again immediately would not help.
        self.problem = ""
        self._download: Download | None = Download(options, background)
        self._rebuilt: LogState | None = None
        #: The log is known to have lost rows that `state` includes.
        self.has_diverged = False
        self.has_created_group = False
        self._needs_epoch = False

    def disconnected(self) -> None:
        self.is_synced = self._needs_epoch = False

    def request(self, now: float, has_recovered: bool) -> Read | Fetch | None:
        """Return the next request while `is_synced` is false, or None while a snapshot is being decoded.

        `now` is Unix time. See `Link` for `has_recovered`.
        """
        if (download := self._download) is not None:
            if download.result is None:
                return download.request
            if isinstance(download.result, CoordError):
                raise download.result
            self._download, self._rebuilt = None, download.result
        state = self._rebuilt or self.state
        if not self._needs_epoch:
            return Read(state.last)
        return Read(state.last, body=self._epoch_row(state, now, has_recovered), begins_epoch=True)

    def _epoch_row(self, state: LogState, now: float, has_recovered: bool) -> bytes:
        known = self.state
        ttl = max(state.longest_lease, known.longest_lease, int(self._options.session_ttl * NANOSECONDS))
        has_rows = bool(state.last.position)
        # Only a later row may raise the version, because processes that support no newer one may still be running.
        protocol = state.machine.protocol if has_rows else NEWEST
        used = known.machine.token
        try:
            if has_rows or has_recovered:
                seconds, is_exact = ttl / NANOSECONDS, state.keeps_sessions or not has_rows
                command = gate_command(state.machine, now, seconds, is_exact=is_exact, recovered=has_rows, used=used)
            else:
                command = start_command(now)
        except ValueError as error:
            raise ConfigurationError(str(error)) from error
        epoch = command, known.machine.applied_index
        clock = int(now * NANOSECONDS)
        return Body(protocol, NEWEST, 0, ttl, clock, epoch=epoch, recovery=state.recovery.position).encode()

    def receive(self, response: Page | Fetched) -> None:
        self.problem = ""
        if isinstance(response, Fetched):
            assert self._download is not None, "no snapshot was requested"
            self._download.receive(response.part)
        elif not response.is_known or (not response.head and self.state.last.position):
            self._reload(response)
        else:
            self._follow(response)

    def _reload(self, page: Page) -> None:
        if self._rebuilt is not None:
            self.problem = CLAIMED if page.head == CLAIM_POSITION else _MISSING
        elif page.is_known is False:
            self.has_diverged = True
        self.is_synced = self._needs_epoch = False
        self._download, self._rebuilt = Download(self._options, self._background), None

    def _follow(self, page: Page) -> None:
        rebuilt = self._rebuilt
        self.has_created_group |= page.appended == 1
        for row in page.rows:
            (self._apply if rebuilt is None else rebuilt.replay)(row)
        state = rebuilt or self.state
        is_usable = page.is_intact and (rebuilt is None or self._may_replace(rebuilt))
        is_at_head = state.last.position == page.head
        self._needs_epoch = is_at_head and not is_usable
        self.is_synced = is_usable and (is_at_head or self.is_synced)
        if rebuilt is not None and self.is_synced:
            if self.has_diverged:
                _log.warning(
                    "PostgreSQL has lost writes that this process had seen, as after a failover or a restore. The "
                    "config map and job records are now older, so jobs may run again."
                )
            self._rebuilt, self.has_diverged = None, False
            self._install(rebuilt)

    def _may_replace(self, rebuilt: LogState) -> bool:
        """Return whether tokens and revisions keep increasing if `rebuilt` replaces the current copy."""
        old, new = self.state.machine, rebuilt.machine
        is_same_history = not self.has_diverged and self.state.group_number in (0, rebuilt.group_number)
        is_later_epoch = new.token_base > old.token_base or (is_same_history and new.token_base == old.token_base)
        return is_later_epoch and new.applied_index >= old.applied_index and new.store.revision >= old.store.revision
