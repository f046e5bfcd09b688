"""The public names that `import coord` exports."""

from coord._client.watches import Event, Watch
from coord._consensus.security.keys import Keys
from coord._coordinator.coordinator import Coordinator
from coord._coordinator.health import Health
from coord._entry_points.client import Client, connect
from coord._entry_points.environment import from_env
from coord._entry_points.node import Node
from coord._entry_points.opening import open
from coord._extensions.jobs.once import Job
from coord._extensions.jobs.records import JobRun
from coord._extensions.jobs.sets.handle import ScheduleItem, ScheduleSet
from coord._extensions.recipes.barrier import Barrier, DoubleBarrier
from coord._extensions.recipes.counter import Counter
from coord._extensions.recipes.party import Party
from coord._extensions.recipes.shards.handle import Shards
from coord._extensions.recipes.shards.ownership import Shard
from coord._extensions.register import Register, RegisterEntry
from coord._extensions.transactions.participants.base import MarkableParticipant, Participant, Xid
from coord._extensions.transactions.records import TransactionStatus
from coord._extensions.transactions.registry import Transactions
from coord._extensions.transactions.three_phase import ThreePhaseTransaction
from coord._extensions.transactions.transaction import DistributedTransaction
from coord._features.calls.config_writes import Entry
from coord._features.calls.status import LeaderChange, Member, Status
from coord._features.cluster import Cluster
from coord._features.config.config_map import ABSENT, ConfigMap, Transaction
from coord._features.elections.election import Election
from coord._features.elections.leadership import Leader, Leadership, Observation
from coord._features.fencing.guard import FenceGuard
from coord._features.locks.description import Holder, LockInfo, WaiterInfo
from coord._features.locks.hold import Hold
from coord._features.locks.lock import Lock
from coord._features.pickles import exported_by, publish
from coord._features.problem import Problem
from coord._features.session import Session
from coord._platform import preloaded as _preloaded  # noqa: F401
from coord._records.work import Work
from coord.errors import (
    AlreadyHeld,
    AuthenticationError,
    CheckRequiredError,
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
    OwnershipError,
    PermanentError,
    QueueFull,
    QuotaExceeded,
    RegisterUnknown,
    RetryableError,
    StaleToken,
    StorageError,
    TooStale,
    TransactionAborted,
    TransactionInDoubt,
    Unavailable,
    UnstorableValue,
    Unsupported,
)
from coord.options import Options

__all__ = [
    "ABSENT",
    "AlreadyHeld",
    "AuthenticationError",
    "Barrier",
    "CheckRequiredError",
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
    "Health",
    "HeuristicMixed",
    "Hold",
    "Holder",
    "IdentityError",
    "Job",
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
    "OwnershipError",
    "Participant",
    "Party",
    "PermanentError",
    "Problem",
    "QueueFull",
    "QuotaExceeded",
    "Register",
    "RegisterEntry",
    "RegisterUnknown",
    "RetryableError",
    "ScheduleItem",
    "ScheduleSet",
    "Session",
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
    "Work",
    "Xid",
    "connect",
    "from_env",
    "open",
]

publish("coord", exported_by(__name__).values())
