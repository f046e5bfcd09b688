"""The part of the state machine that the modules for commands and quotas read and modify."""

from collections.abc import Sequence

from coord._consensus.machine import commands
from coord._consensus.machine.cluster_clock import ClusterClock
from coord._consensus.machine.config_store import ConfigStore
from coord._consensus.machine.history import ChangeHistory
from coord._consensus.machine.limits import Limits
from coord._consensus.machine.lock_table import LockTable
from coord._consensus.machine.records import Write
from coord._consensus.machine.sessions import SessionRecord, SessionTable
from coord._consensus.machine.transaction_table import TransactionTable


class SharedState:
    """The tables that commands act on. `Machine` extends this class, as `Core` extends `RaftState`."""

    def __init__(self, limits: Limits, history: ChangeHistory) -> None:
        #: The cluster protocol version at `applied_index`. The driver sets it from the log, so all members have the
        #: same version at a given index, and produce the same replies.
        self.protocol = commands.FIRST_VERSION
        self.limits = limits
        self.clock = ClusterClock()
        self.store = ConfigStore()
        self.locks = LockTable()
        self.transactions = TransactionTable()
        self.session_table = SessionTable()
        self.history = history
        #: The (revision, writes, resync) of the changes that the driver has yet to take.
        self.pending_changes: list[tuple[int, Sequence[Write], bool]] = []

    @property
    def time(self) -> int:
        """The current cluster time, in nanoseconds."""
        return self.clock.now

    @property
    def sessions(self) -> dict[int, SessionRecord]:
        """The live sessions by ID. The caller must not modify them."""
        return self.session_table.live

    def session_opened_at(self, index: int) -> SessionRecord | None:
        """Return the live session that was opened at log index `index`, or None."""
        return self.session_table.by_opened.get(index)
