"""Identifies background work, in failure records and for the wrappers of `Coordinator.wrap_work`."""

from dataclasses import dataclass
from typing import Literal


@dataclass(slots=True, frozen=True)
class Work:
    """Describes one call of a background function to the wrappers of `Coordinator.wrap_work`."""

    #: "schedule" for a scheduled or triggered run, "election" for a leader function or an election callback, or "shard"
    #: for a shard function.
    kind: Literal["schedule", "election", "shard"]
    #: The name of the schedule, the election or the shard set.
    name: str


def description_of(work: Work) -> str:
    """Return a description for messages, such as "election 'leader'"."""
    noun = "shards" if work.kind == "shard" else work.kind
    return f"{noun} {work.name!r}"
