"""The destination of `coord move`, and the claim that reserves the group's name there.

A claim keeps clients out until the data has arrived. Every write requires the claim to be unchanged. Writes are
therefore idempotent, and have no effect once the group is open or a later attempt has started.
"""

import json
import secrets
from abc import ABC, abstractmethod
from contextlib import suppress
from typing import NamedTuple

from coord._backends.control.errors import CommandError
from coord._consensus.machine.move import MoveProgress


class NamespaceClaim(NamedTuple):
    #: A random id that stays the same across attempts.
    id: str
    #: The cluster id of the old group.
    source: str
    attempt: int
    #: The revision of the claim's key in etcd.
    revision: int = 0
    #: Whether the move is complete.
    opened: bool = False

    def encode(self) -> bytes:
        fields = {"id": self.id, "source": self.source, "attempt": self.attempt}
        return json.dumps(fields, separators=(",", ":")).encode()


def decode_claim(data: bytes, *, opened: bool, revision: int = 0) -> NamespaceClaim | None:
    """Return the claim in `data`, or None if `coord move` did not write it."""
    with suppress(ValueError, TypeError, RecursionError):
        claim = NamespaceClaim(**json.loads(data), revision=revision, opened=opened)
        if type(claim.id) is type(claim.source) is str and type(claim.attempt) is int:
            return claim
    return None


class Target(ABC):
    """One group's name at the destination. Each request has a timeout, after which it raises Unavailable."""

    #: The destination's address, without credentials.
    address: str

    def claim(self, source: str, attempt: int) -> NamespaceClaim:
        """Reserve the name, which must be unused except by earlier attempts to move `source`."""
        self._create(NamespaceClaim(secrets.token_hex(16), source, attempt))
        claim = self.read_claim()
        if claim is None or claim.source != source:
            raise CommandError(self._in_use())
        return self.reset_claim(claim, source, attempt)

    def reset_claim(self, claim: NamespaceClaim, source: str, attempt: int) -> NamespaceClaim:
        """Cancel earlier attempts, delete the data that they copied, and return the new claim.

        Nothing is changed if the group is already open.

        The claim is kept, because callers that were redirected here must not find an empty group that grants locks.
        """
        while claim.attempt < attempt and not claim.opened:
            self._supersede(claim, NamespaceClaim(claim.id, source, attempt))
            claim, before = self.find(claim.id), claim
            if claim == before:
                raise CommandError(f"{self.address} did not accept the new claim of this move. Run the command again.")
        return claim

    def find(self, id: str) -> NamespaceClaim:
        """Return the claim. Raises CommandError if there is no claim with this id."""
        claim = self.read_claim()
        if claim is None or claim.id != id:
            raise CommandError(
                f"{self.address} has no record of this group's move. Pass the original --to address, or --undo."
            )
        return claim

    @abstractmethod
    def read_claim(self) -> NamespaceClaim | None: ...

    @abstractmethod
    def copy(self, claim: NamespaceClaim, seen: MoveProgress) -> bool:
        """Do the work that precedes the handover. Return False if the claim has changed."""

    @abstractmethod
    def open(self, claim: NamespaceClaim) -> None:
        """Open the group to clients, unless the claim has changed."""

    @abstractmethod
    def close(self) -> None: ...

    @abstractmethod
    def _create(self, claim: NamespaceClaim) -> None:
        """Store the claim if the name is unused."""

    @abstractmethod
    def _supersede(self, old: NamespaceClaim, new: NamespaceClaim) -> None:
        """Store `new` and delete all copied data, unless the claim differs from `old`."""

    @abstractmethod
    def _in_use(self) -> str:
        """Return the error message for a name that is in use."""
