"""A group with changing membership, and processes with many clients. Each action is recorded with its time."""

import contextlib
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import coord
from coord._platform.clock import clock
from real.campaigns.faults.harness import HANGS_SECONDS, FaultMember, Harness
from real.campaigns.measuring import cpu_seconds, resident_bytes
from real.campaigns.parent import ScriptProcess
from support.member_processes import MemberGone, MemberProcess
from support.namespaces import Plain
from support.ports import free_addresses
from support.safety import check_states
from support.waiting import MAX_WAIT

GROUP = "faults"
#: The load settings for each member and each remote client.
CALM: dict[str, Any] = {"pace": 0.03, "value_bytes": 0, "writers": 1, "readers": 1}
#: Seconds between two actions, such as restarts, so that their effects do not overlap.
PAUSE = 0.3


@dataclass(slots=True)
class Action:
    """An action on the group, with its start and end.

    If `disturbs` is set, calls in flight may get an unknown outcome. Calls on `member` itself may be rejected.
    """

    what: str
    began: float
    disturbs: bool
    member: str = ""
    ended: float = float("inf")


class Growing(Plain):
    """A loopback network that allocates an address for each new member."""

    def __init__(self, names: str) -> None:
        self.free = free_addresses()
        super().__init__("")
        self.names = names
        for name in names:
            self.admit(name)

    def admit(self, name: str) -> str:
        """Allocate and return a new address for the member."""
        self.addresses[name] = next(self.free)
        return self.addresses[name]

    def peers(self, name: str) -> dict[str, str]:
        return dict(self.addresses)


class CampaignMember(FaultMember):
    def __init__(self, name: str, network: Growing, directory: Path, options: dict[str, Any]) -> None:
        super().__init__(name, network, directory, options)
        self.script = Path(__file__).with_name("member.py")
        #: The number of starts on the current data directory.
        self.starts_on_directory = 0

    def launch(self) -> None:
        super().launch()
        self.starts_on_directory += 1

    def wipe(self) -> None:
        """Delete the member's data directory."""
        shutil.rmtree(self.data_dir)
        self.starts_on_directory = 0


class MembershipHarness(Harness):
    """A group whose membership changes. As a context manager, it ends all its processes on exit."""

    network: Growing
    member_type = CampaignMember

    def __init__(self, directory: Path, names: str = "abc", **options: Any) -> None:
        super().__init__(directory, Growing(names), names, **options)
        self.options = options
        self.clients = dict(CALM)
        self.workers: dict[str, ScriptProcess] = {}
        self.actions: list[Action] = []
        #: The names of removed members, which may reject calls.
        self.gone: set[str] = set()
        #: For each retired data directory, its member and the number of starts on it.
        self.directory_starts: list[tuple[str, int]] = []

    def __enter__(self) -> MembershipHarness:
        return self

    def __exit__(self, *error: object) -> None:
        for worker in self.workers.values():
            worker.close()
        super().__exit__(*error)

    def __getitem__(self, name: str) -> CampaignMember:
        member = self.members[name]
        assert isinstance(member, CampaignMember)
        return member

    def leads(self) -> str:
        """Return the leader's name. Retries if a removed member is still reported as the leader."""
        while True:
            with contextlib.suppress(coord.IdentityError, coord.ClosedError, MemberGone):
                return super().leads()

    # -- Actions

    @contextlib.contextmanager
    def action(self, what: str, *, disturbs: bool = False, member: str = "") -> Iterator[None]:
        """Record the body of the `with` statement as an action."""
        action = Action(what, clock(), disturbs, member)
        self.actions.append(action)
        yield
        action.ended = clock()

    def fresh(self) -> str:
        """Return a name that no member has had."""
        return next(name for name in "abcdefgh" if name not in self.network.addresses)

    def newcomer(self, name: str) -> CampaignMember:
        """Prepare a new member with an address and an empty directory. Its peers are all members not yet removed."""
        if name not in self.network.addresses:
            self.network.admit(name)
        member = CampaignMember(name, self.network, self.directory, self.options)
        member.settings["peers"] = {
            each: address for each, address in self.network.addresses.items() if each not in self.gone or each == name
        }
        self.members[name] = member
        self.names = "".join(sorted({*self.names, name}))
        return member

    def address(self, name: str) -> str:
        return self.network.addresses[name]

    def change(self, asked: str, kind: str, name: str, **more: Any) -> None:
        """Request a membership change through the member `asked`."""
        if kind in ("add", "replace"):
            more.setdefault("address", self.address(name))
        self[asked].call("change", kind=kind, name=name, timeout=MAX_WAIT / 2, **more)

    def add(self, name: str, asked: str, *, start_first: bool = False) -> None:
        """Add a new member, and wait until it is a voter."""
        self.newcomer(name)
        with self.action(f"add {name}, requested through {asked}"):
            if start_first:
                self.begin(name)
            self.change(asked, "add", name)
            if not start_first:
                self.begin(name)
            self.until_votes(name)

    def remove(self, name: str, asked: str) -> None:
        """Remove a member, and wait until its process has learned of the removal."""
        leads = self.leads() == name
        with self.action(f"remove {name}{', the leader' if leads else ''}, requested through {asked}", disturbs=True):
            self.gone.add(name)
            self.out.add(name)
            self.change(asked, "remove", name)
            self.until(lambda: self[name].call("removed"), f"{name} learns that it was removed")
            self.end_of(name)

    def end_of(self, name: str) -> None:
        """Stop a removed member's clients, and then kill its process."""
        with contextlib.suppress(MemberGone):
            self[name].call("end_clients", timeout=HANGS_SECONDS)
        self.kill(name)
        self.directory_starts.append((name, self[name].starts_on_directory))
        self.names = self.others(name)

    def replace(self, name: str, asked: str = "") -> None:
        """Kill a member, wipe its disk, replace it under the same name, and wait until it is a voter."""
        leads = self.leads() == name
        with self.action(
            f"kill -9 of {name}{', the leader' if leads else ''}, and loss of its disk", disturbs=True, member=name
        ):
            self.kill(name)
            self.directory_starts.append((name, self[name].starts_on_directory))
            self[name].wipe()
            self.leads()
        with self.action(f"replace {name}"):
            self.begin(name)
            self.change(asked or self.leads(), "replace", name)
            self.until_votes(name)

    def restart(self, name: str, *, gently: bool) -> None:
        """Stop or kill a member, and restart it on its directory."""
        leads = self.leads() == name
        how = "stop" if gently else "kill -9"
        with self.action(f"{how} and restart {name}{', the leader' if leads else ''}", disturbs=True, member=name):
            if gently:
                self.out.add(name)
                self[name].call("stop")
            self.kill(name)
            self.again(name)
            self.progress(name, 3)

    def until_votes(self, name: str) -> None:
        """Wait until both the leader and the member itself report that it is a voter."""

        def votes() -> bool:
            members = self[self.leads()].call("members")
            return name in members and members[name]["voter"] and self[name].call("status")["role"] != "learner"

        self.until(votes, f"{name} votes")

    def acknowledged(self, names: str) -> int:
        """Return the total number of acknowledged writes in these members."""
        return sum(self._acknowledged(name) for name in names)

    # -- Processes of clients

    def worker(self, name: str) -> ScriptProcess:
        """Start a process for remote clients, initially without any."""
        addresses = list(self.network.addresses.values())
        settings = {"addresses": addresses, "group": GROUP, "options": self.options, "directory": str(self.directory)}
        worker = ScriptProcess(Path(__file__).with_name("worker.py"), name, self.directory, **settings)
        self.workers[name] = worker
        worker.start()
        return worker

    # -- The end

    def hashes(self) -> dict[str, str]:
        """Wait until the members converge, check that their states match, and return their state hashes."""
        settled = self.settled()
        check_states(settled)
        return {member.name: status["state_hash"] for member, status in zip(self.alive, settled, strict=True)}


def usage(pid: int) -> tuple[float, float]:
    """Return a process's CPU seconds and its resident memory in MiB."""
    return cpu_seconds(pid), resident_bytes(pid) / (1 << 20)


def named(error: BaseException) -> str:
    """Format an error as a traceback shows it."""
    return f"{type(error).__name__}: {error}"


def error_of(member: MemberProcess, do: str, **arguments: Any) -> str:
    """Make a call in the member's process, and return its error as a string, or "" if it succeeds."""
    try:
        member.call(do, **arguments)
    except (coord.CoordError, MemberGone) as error:
        return named(error)
    return ""
