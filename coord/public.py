"""The public names that `import coord` exports."""

from __future__ import annotations

from coord.api.config_map import ABSENT, ConfigMap, Transaction
from coord.api.coordinator import Coordinator
from coord.api.election import Election
from coord.api.hold import Hold
from coord.api.leadership import Leader, Leadership, Observation
from coord.api.lock import Holder, Lock, LockInfo, WaiterInfo
from coord.api.pickles import add_old_modules, exported_by, publish
from coord.api.recipes.barrier import Barrier, DoubleBarrier
from coord.api.recipes.counter import Counter
from coord.api.recipes.party import Party
from coord.api.recipes.shards.handle import Shards
from coord.api.recipes.shards.ownership import Shard
from coord.api.register import Register, RegisterEntry
from coord.api.session import Session
from coord.calls.config_writes import Entry
from coord.calls.status import LeaderChange, Member, Status
from coord.client import Client, connect
from coord.cluster import Cluster
from coord.engine.watches import Event, Watch
from coord.errors import (
    AlreadyHeld,
    AuthenticationError,
    ClosedError,
    Compacted,
    ConfigurationError,
    Conflict,
    CoordError,
    ForkedError,
    HandshakeFailed,
    HeuristicMixed,
    IdentityError,
    LeadershipLost,
    LockLost,
    LockTimeout,
    MembershipError,
    Moved,
    NotHeld,
    OutcomeUnknown,
    QueueFull,
    QuotaExceeded,
    RegisterUnknown,
    SessionExpired,
    StaleToken,
    StorageError,
    TooStale,
    TransactionAborted,
    TransactionInDoubt,
    Unavailable,
    UnstorableValue,
    Unsupported,
)
from coord.fencing.guard import FenceGuard
from coord.jobs.records import JobRun
from coord.node import Node
from coord.opening import open
from coord.options import Options
from coord.security.keys import Keys
from coord.transactions.participants.base import MarkableParticipant, Participant, Xid
from coord.transactions.records import TransactionStatus
from coord.transactions.registry import Transactions
from coord.transactions.three_phase import ThreePhaseTransaction
from coord.transactions.transaction import DistributedTransaction

__all__ = [
    "ABSENT",
    "AlreadyHeld",
    "AuthenticationError",
    "Barrier",
    "Client",
    "ClosedError",
    "Cluster",
    "Compacted",
    "ConfigMap",
    "ConfigurationError",
    "Conflict",
    "CoordError",
    "Coordinator",
    "Counter",
    "DistributedTransaction",
    "DoubleBarrier",
    "Election",
    "Entry",
    "Event",
    "FenceGuard",
    "ForkedError",
    "HandshakeFailed",
    "HeuristicMixed",
    "Hold",
    "Holder",
    "IdentityError",
    "JobRun",
    "Keys",
    "Leader",
    "LeaderChange",
    "Leadership",
    "LeadershipLost",
    "Lock",
    "LockInfo",
    "LockLost",
    "LockTimeout",
    "MarkableParticipant",
    "Member",
    "MembershipError",
    "Moved",
    "Node",
    "NotHeld",
    "Observation",
    "Options",
    "OutcomeUnknown",
    "Participant",
    "Party",
    "QueueFull",
    "QuotaExceeded",
    "Register",
    "RegisterEntry",
    "RegisterUnknown",
    "Session",
    "SessionExpired",
    "Shard",
    "Shards",
    "StaleToken",
    "Status",
    "StorageError",
    "ThreePhaseTransaction",
    "TooStale",
    "Transaction",
    "TransactionAborted",
    "TransactionInDoubt",
    "TransactionStatus",
    "Transactions",
    "Unavailable",
    "UnstorableValue",
    "Unsupported",
    "WaiterInfo",
    "Watch",
    "Xid",
    "connect",
    "open",
]

publish("coord", exported_by(__name__).values())
add_old_modules(exported_by(__name__))
