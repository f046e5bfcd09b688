"""Reports the state hash at each checkpoint, and stops this process if its hash differs from that of most processes."""

from coord._consensus.machine import commands
from coord._consensus.machine.state_machine import Machine
from coord._consensus.wire.owner_names import shown
from coord._logs.logs import Log
from coord._member.divergence import difference
from coord.errors import StorageError

_log = Log("coord.net")


class HashCheck:
    def __init__(self, machine: Machine, name: str) -> None:
        self._machine = machine
        self._name = name
        self._reports: list[bytes] = []
        self._compared = 0

    def record(self) -> None:
        """Prepare a report of the current state. It replaces any report that has not been sent."""
        self._reports = [commands.report_hash(self._name, self._machine.applied_index, self._machine.state_hash)]

    def take_reports(self) -> list[bytes]:
        reports = self._reports
        self._reports = []
        return reports

    def compare(self) -> None:
        """Raise StorageError if this process has diverged."""
        machine = self._machine
        if self._compared == machine.hash_report_count:
            return
        self._compared = machine.hash_report_count
        for index, hashes in machine.hash_reports.items():
            if problem := difference(self._name, list(hashes), {index: hashes}):
                raise StorageError(f"This process diverged from the majority and stopped: {problem}. Restart it.")
            if self._name in hashes and len(hashes) == len(set(hashes.values())) == 2:
                _log.error("The states of %s differ. Restart both processes.", " and ".join(map(shown, hashes)))
