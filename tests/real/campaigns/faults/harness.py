"""The harness of a fault run: the members with their network, disks and clients, and the measurements."""

import contextlib
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Any

import coord
from coord._platform.clock import clock
from real.campaigns.faults.checker import Alone
from real.campaigns.faults.record import Recorded, read_records
from real.campaigns.parent import call_all
from support.member_processes import Group, MemberGone, MemberProcess
from support.namespaces import Namespaces, Network, Plain, Proxies
from support.safety import check_states
from support.waiting import MAX_WAIT

#: Short election timeouts. On a busy machine they cause more elections, but never wrong results.
QUICK: dict[str, Any] = {"heartbeat": 0.05, "election_timeout": (0.3, 0.6), "session_ttl": 2.0, "default_timeout": 20.0}
#: Small limits, so that new log segments and snapshots are frequent.
SMALL: dict[str, Any] = {**QUICK, "wal_segment_bytes": 256 << 10, "snapshot_entries": 100}
DEFAULTS: dict[str, Any] = {}

#: The number of acknowledged writes that counts as progress for a member.
SOME_WRITES = 10
#: Every call has a timeout. A call that has not returned after this many seconds counts as hanging.
HANGS_SECONDS = 50.0


class FaultMember(MemberProcess):
    """A member whose process records its clients' calls, and whose disk can be made to fail."""

    def __init__(self, name: str, network: Network, directory: Path, options: dict[str, Any]) -> None:
        super().__init__(name, network.peers(name), directory, options)
        self.directory = directory
        self.script = Path(__file__).with_name("member.py")
        self.prefix = network.prefix(name)
        self.forked = True
        self.journal = directory / f"{name}.journal"
        self.settings.update(
            bind=network.bind(name),
            insecure=True,
            group="faults",
            lies=False,
            journal=str(self.journal),
            proxied=network.kind == "proxies",
        )

    def launch(self) -> None:
        number = self.starts + 1
        self.settings["process"] = f"{self.name}/{number}"
        self.settings["record"] = str(self.directory / f"{self.name}-{number:03}.history")
        super().launch()


class Harness(Group):
    """A group under test. As a context manager, it removes all its processes and its network on exit."""

    member_type = FaultMember

    def __init__(self, directory: Path, network: str | Network, names: str = "abc", **options: Any) -> None:
        self.directory = directory
        self.names = names
        if isinstance(network, str):
            network = {"plain": Plain, "proxies": Proxies, "namespaces": Namespaces}[network](names)
        self.network = network
        self.members = {name: self.member_type(name, network, directory, options) for name in names}
        #: The members that are not expected to answer: paused, rejected by the group, or with a failed disk.
        self.out: set[str] = set()
        self.clients: dict[str, Any] = {"pace": 0.01, "value_bytes": 0, "writers": 2, "readers": 2}
        #: When the fault began and ended.
        self.fault_began = self.fault_ended = 0.0
        #: The scenario's remarks for the table of results.
        self.notes: list[str] = []
        #: The periods in which a member had no majority.
        self.alone: list[Alone] = []
        self.cleanup = contextlib.ExitStack()

    def __enter__(self) -> Harness:
        return self

    def __exit__(self, *error: object) -> None:
        for member in self.members.values():
            if member.alive and member.name in self.out:
                with contextlib.suppress(ProcessLookupError):
                    member.resume()
            member.close()
        self.network.close()
        self.cleanup.close()

    def __getitem__(self, name: str) -> FaultMember:
        return self.members[name]

    # -- Members and roles

    @property
    def alive(self) -> list[MemberProcess]:
        """The members that are expected to answer."""
        return [member for member in self.members.values() if member.alive and member.name not in self.out]

    def leads(self) -> str:
        """Wait for a leader that can write, and return its name."""
        return self.leader().name

    def others(self, *names: str) -> str:
        return "".join(name for name in self.names if name not in names)

    def leader_among(self, names: str) -> str:
        """Wait until one of `names` leads with a quorum, and return its name."""

        def found() -> str:
            for name in names:
                status = self[name].call("status")
                if status["role"] == "leader" and status["quorum_ok"]:
                    return name
            return ""

        name: str = self.until(found, f"a leader among {names}")
        return name

    def until(self, condition: Callable[[], Any], what: str) -> Any:
        deadline = time.monotonic() + MAX_WAIT
        while not (value := condition()):
            assert time.monotonic() < deadline, f"gave up waiting: {what}\n{self.tails()}"
            time.sleep(0.02)
        return value

    def tails(self) -> str:
        """Return the end of each member's log output."""
        return "\n".join(f"--- {member.name}\n{member.tail()[-1500:]}" for member in self.members.values())

    # -- Starting and stopping

    def begin(self, *names: str) -> None:
        """Start these members, and their clients."""
        self.start(*names)
        for name in names:
            self[name].call("begin_clients", **self.clients)

    def again(self, *names: str) -> None:
        """Restart killed members on their existing data, with their clients."""
        self.out -= set(names)
        self.begin(*names)

    def kill(self, *names: str) -> None:
        for name in names:
            self[name].kill()

    def pause(self, name: str) -> None:
        self.out.add(name)
        self[name].pause()

    def resume(self, name: str) -> None:
        self[name].resume()
        self.out.discard(name)

    # -- Time

    @contextlib.contextmanager
    def fault(self) -> Iterator[None]:
        """Record when the fault starts and ends. On exit, heal the network, but do not wait for recovery."""
        self.fault_began = clock()
        yield
        self.network.heal()
        self.fault_ended = clock()

    def hold_alone(self, name: str, seconds: float) -> None:
        """Attempt a write on `name`, which cannot reach a majority, and record this period of `seconds`."""
        began = clock()
        self[name].call("write_once", timeout=seconds)
        self.hold(max(0.0, began + seconds - clock()))
        self.alone.append(Alone(name, began, clock()))

    @staticmethod
    def hold(seconds: float) -> None:
        """Leave the current state unchanged for `seconds`."""
        time.sleep(seconds)

    def progress(self, names: str, writes: int = SOME_WRITES) -> None:
        """Wait until the clients of each of these members have completed `writes` more writes."""
        goals = {name: self._acknowledged(name) + writes for name in names}
        self.until(
            lambda: all(self._acknowledged(name) >= goal for name, goal in goals.items()),
            f"writes by each of {names}; they are at { {name: self._acknowledged(name) for name in names} } of {goals}",
        )

    def _acknowledged(self, name: str) -> int:
        acknowledged = self[name].call("acknowledged")
        assert isinstance(acknowledged, int)
        return acknowledged

    # -- The end

    def finish(self) -> tuple[Recorded, list[dict[str, list[Any]]]]:
        """Stop the clients, wait until the members converge, and return the histories and each member's data."""
        call_all(self.alive, "end_clients", timeout=HANGS_SECONDS)
        # A member's earlier unanswered writes are applied before its final write, or never.
        newest = max(call_all(self.alive, "mark"))
        check_states(self.settled())
        everything = [member.call("everything", timeout=MAX_WAIT) for member in self.alive]
        for member in self.alive:
            self.check_syncs(member.name)
            self.until(
                lambda told=member: told.call("told") >= newest, f"the watch of {member.name} delivers every change"
            )
        return read_records(self.directory.glob("*.history")), everything

    def check_syncs(self, name: str) -> None:
        """Check that no failed sync was retried. The kernel may have dropped the data, which a retry cannot restore."""
        assert not self[name].call("disk_measurements")["syncs_after_failure"], (
            f"{name} synced again after a failed sync"
        )


@dataclass(slots=True)
class Measured:
    """The measurements of one run."""

    leader_changes: int = 0
    terms: int = 0
    gap_during: float = 0.0
    gap_after: float = 0.0
    outcomes: dict[str, int] = field(default_factory=dict)


def measure(recorded: Recorded, began: float, ended: float) -> Measured:
    """Count leader changes and terms since the fault began, and find the longest gaps between writes.

    The gaps between acknowledged writes are measured separately during and after the fault.
    """
    measured = Measured()
    elected = {role.term for role in recorded.roles if role.role == "leader" and role.at >= began}
    measured.leader_changes = len(elected)
    terms = [role.term for role in recorded.roles]
    before = [role.term for role in recorded.roles if role.at < began]
    measured.terms = max(terms, default=0) - max(before, default=0)
    times = [call.returned for call in recorded.acknowledged()]
    last = max(times, default=ended)
    measured.gap_during = _longest_gap(times, began, ended)
    measured.gap_after = _longest_gap(times, ended, last)
    for call in recorded.calls:
        measured.outcomes[call.outcome] = measured.outcomes.get(call.outcome, 0) + 1
    return measured


def _longest_gap(times: list[float], began: float, ended: float) -> float:
    inside = [began, *(time for time in times if began < time < ended), ended]
    return max((later - earlier for earlier, later in pairwise(inside)), default=0.0)


def refused_start(member: FaultMember, error: type[coord.CoordError]) -> str:
    """Start a member whose start-up must raise `error`, and return the message."""
    try:
        member.start()
    except error as refusal:
        member.close()
        return str(refusal)
    except MemberGone as gone:
        raise AssertionError(f"{member.name} died instead of refusing to start") from gone
    raise AssertionError(f"{member.name} started, and should have been refused with {error.__name__}")
