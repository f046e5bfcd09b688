"""Reports a cancelled run for as long as it holds locks that its function has acquired.

A cancellation releases only the job's own lock. The other locks still protect code that may be running, so coord must
not release them. Later runs may then skip their work, and count as successes.
"""

from typing import Any

from coord._client.loop import Loop
from coord._client.proposals import Maker
from coord._consensus.machine import commands
from coord._consensus.machine.values import encode_value
from coord._consensus.names import has_item, item_of, set_of, shown_job, shown_lock
from coord._consensus.wire.owner_names import shown
from coord._extensions.jobs.rules import Period
from coord._features.calls.caller import Caller
from coord._features.calls.config_writes import outcome
from coord._features.config.followed import Backoff
from coord._features.locks import blocks
from coord._features.locks.hold_state import state_of
from coord._features.running.seen import RunLosses, next_moment
from coord._logs.logs import Log
from coord._logs.warn_once import WarnOnce
from coord._records.cancelled_run import CANCELLED_RUNS, CancelledRun
from coord.errors import AuthenticationError, CoordError

_log = Log("coord.jobs")

#: Seconds between two checks of a cancelled run's locks.
_CHECK_SECONDS = 1.0


class InnerLockReport:
    """Keeps the key of one cancelled run up to date. All methods except `start` run on the loop's thread."""

    def __init__(self, caller: Caller, loop: Loop, period: Period, run: RunLosses) -> None:
        self._caller = caller
        self._loop = loop
        self._period = period
        self._run = run
        self._key = f"{CANCELLED_RUNS}{caller.owner}/{next_moment()}"
        #: The session that has written the key, and the value. Session 0 means that the write is unconfirmed.
        self._written: tuple[int, CancelledRun] | None = None
        self._backoff = Backoff()
        self._warning = WarnOnce()

    def start(self) -> None:
        self._loop.later(_CHECK_SECONDS, self._check)

    def _check(self) -> None:
        has_returned = self._run.has_returned  # read first, because the function may acquire a lock at any time
        record = self._record()
        if record is not None and self._warning.is_first():
            _log.warning("Job %s: %s If the run hangs, restart that process.", shown_job(record.job), record.text)
        # A new session has no keys, and the function may have acquired a lock under it.
        wanted = record and (self._loop.engine.numbering.session, record)
        if wanted != self._written and self._loop.clock() >= self._backoff.until:
            self._write(wanted)
        elif wanted or self._written or not has_returned:
            self.start()

    def _record(self) -> CancelledRun | None:
        holds = self._run.open_holds()
        if holds and self._run.has_returned:
            # A cancelled task leaves the block of its `asyncio.to_thread` open. Other holds may be kept on purpose.
            in_blocks: set[object] = {state_of(block.hold) for block in blocks.of_caller(self._caller)}
            holds = [hold for hold in holds if hold in in_blocks]
        if not (names := sorted({hold.name for hold in holds})):
            return None
        period = self._period
        item = f" of item {item_of(period.name)!r}" if has_item(period.name) else ""
        locks = f"lock {shown_lock(names[0])}" + (f" and {len(names) - 1} more" if len(names) > 1 else "")
        return CancelledRun(set_of(period.name), period.label + item, locks, shown(self._caller.owner))

    def _write(self, wanted: tuple[int, CancelledRun] | None) -> None:
        def done(reply: Any) -> None:
            try:
                if isinstance(reply, CoordError):
                    raise reply
                outcome(reply, self._caller.view.config)
                self._written = wanted
            except CoordError as error:
                self._backoff.failed(error, self._loop.clock())
                if isinstance(error, AuthenticationError):
                    self._written = None  # a client that cannot write the key cannot delete it either
            self.start()

        maker: Maker = commands.delete
        arguments: tuple[object, ...] = (self._key,)
        if wanted is not None:
            self._written = 0, wanted[1]
            maker = commands.put
            arguments = self._key, encode_value(wanted[1]._asdict()), True
        try:
            if not self._loop.engine.submit(maker, arguments, done):
                self.start()
        except CoordError as error:
            done(error)
