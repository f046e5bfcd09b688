"""The view of the replicated state from which the status page and the metrics are built."""

from __future__ import annotations

from typing import Protocol

from coord._member.jobs import JobMember
from coord._member.schedules import ScheduleIndex
from coord._member.shards import ShardIndex


class IndexedState(JobMember, Protocol):
    """A copy of the replicated state, with caches of its decoded jobs, schedules and shard sets."""

    @property
    def schedule_index(self) -> ScheduleIndex: ...

    @property
    def shard_index(self) -> ShardIndex: ...
