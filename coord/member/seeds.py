"""The settings of a member that finds its group through seeds: addresses without names, from a list or from DNS."""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from coord.raft.founding import Pledge
from coord.storage.directory import DataDirectory
from coord.storage.pledge import keep_pledge, load_pledge


class Answer(NamedTuple):
    """The result of the latest DNS lookup. The default value means that no lookup has finished yet."""

    #: As `tcp://IP:PORT`. If the lookup failed, they are empty or outdated.
    addresses: tuple[str, ...] = ()
    #: Why the lookup failed, or "".
    error: str = ""
    #: When the lookup started, on the clock of `Replica.now`.
    resolved_at: float = -math.inf


class Seeds(NamedTuple):
    """Where a member looks for its group, and under which conditions it bootstraps one."""

    #: The static list. Empty with `dns`.
    addresses: tuple[str, ...] = ()
    #: How many seeds a bootstrap needs; 0: this member takes no part in a bootstrap.
    expect: int = 0
    #: The bootstrap record on this member's disk, and the function that replaces it.
    pledge: Pledge = Pledge()
    keep: Callable[[Pledge], None] = lambda pledge: None
    #: How many voters an elastic group keeps; 0: the group does not manage its members.
    voters: int = 0
    #: Whether the survivors recover from a lost majority automatically.
    recover: bool = False
    #: Returns the latest answer without blocking, and schedules a refresh: about once a second if the argument
    #: (`urgent`) is true, otherwise rarely.
    dns: Callable[[bool], Answer] | None = None

    def kept_in(self, directory: DataDirectory) -> Seeds:
        """Return these settings with the bootstrap record of `directory`. Raises StorageError if it is unreadable."""
        return self._replace(pledge=load_pledge(directory), keep=partial(keep_pledge, directory))
