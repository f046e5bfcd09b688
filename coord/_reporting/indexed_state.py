"""The view of the replicated state from which the dashboard and the metrics are built."""

from collections.abc import Callable
from typing import Protocol

from coord._consensus.machine.state_machine import Machine
from coord._platform.clock import clock
from coord._reporting.job_index import JobIndex, JobMember
from coord._reporting.schedule_index import ScheduleIndex
from coord._reporting.shard_index import ShardIndex
from coord._reporting.vacancies import ElectionAges, Vacancies


class IndexedState(JobMember, Protocol):
    """A copy of the replicated state, with caches of its decoded jobs, schedules and shard sets."""

    @property
    def schedule_index(self) -> ScheduleIndex: ...

    @property
    def shard_index(self) -> ShardIndex: ...

    @property
    def vacancies(self) -> Vacancies: ...


class IndexedCopy:
    """Implements `IndexedState` for a state that does not belong to a member."""

    def __init__(self, machine: Machine, group_time: Callable[[], int], election_ages: ElectionAges = dict) -> None:
        self.machine = machine
        self.job_index = JobIndex(machine.store)
        self.schedule_index = ScheduleIndex(machine.store)
        self.shard_index = ShardIndex(machine)
        self.vacancies = Vacancies(machine, clock, election_ages)
        self._group_time = group_time

    def group_time(self) -> int:
        return self._group_time()
