"""The shared part of the backends for a group that is stored in etcd or PostgreSQL."""

from abc import ABC, abstractmethod
from enum import Enum, auto

from coord._backends.client import ClientBackend
from coord._client.loop import Loop
from coord._features.calls.status import Status


class Role(Enum):
    """The changes that a client may make in its store."""

    WRITER = auto()
    #: Has a session, because keys in PostgreSQL expire only while a session runs. It upgrades nothing.
    WATCHER = auto()
    #: Only for etcd: has no session, and writes nothing.
    READER = auto()


class StoreBackend(ClientBackend, ABC):
    """A client of a group without members. Its only address is the store's URL."""

    #: A command sets this before it starts the client.
    role = Role.WRITER

    @property
    @abstractmethod
    def has_created_group(self) -> bool:
        """Whether the group did not exist when this client started."""

    @abstractmethod
    def groups(self) -> list[str]:
        """Return the sorted names of all groups in the store. Blocks, and raises CoordError."""

    def _refuse_member_features(self, store: str, instead_of_cluster: str) -> None:
        refused = f"not supported on {store}. Nothing was done."
        self._caller.unsupported = {
            "cluster": f"`cluster` is {refused} {instead_of_cluster}",
            "registers": (
                f"Registers and decisions are {refused} Use config.compare_and_set or config.setdefault instead."
            ),
            "transactions": (
                f"Transactions with participants are {refused} To change only the config map, use config.transaction()."
            ),
        }

    def _status(self, loop: Loop, term: int, index: int, *, state_hash: str, quorum_ok: bool) -> Status:
        return Status(
            name=self._caller.name,
            group=self._caller.group,
            cluster_id=loop.engine.identity.cluster_id,
            role="client",
            term=term,
            leader=None,
            commit_index=index,
            applied_index=index,
            last_index=index,
            first_index=0,
            state_hash=state_hash,
            members=(),
            quorum_ok=quorum_ok,
            loop_lag=loop.lag,
            started_at=loop.started_at,
        )
