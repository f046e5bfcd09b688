"""A group with changing membership, and processes with many clients. Each action is recorded with its time."""

from __future__ import annotations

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
#: Of the load in each member, and of each client of the load.
CALM: dict[str, Any] = {"pace": 0.03, "value_bytes": 0, "writers": 1, "readers": 1}
#: Between two restarts and the like, so that each is a thing of its own.
PAUSE = 0.3


@dataclass(slots=True)
class Action:
    """Something that was done to the group, from when to when; `disturbs`: calls under way may come to nothing. What is
    asked of `member` itself may be refused."""

    what: str
    began: float
    disturbs: bool
    member: str = ""
    ended: float = float("inf")


class Growing(Plain):
    """Loopback, with an address for whoever comes."""

    def __init__(self, names: str) -> None:
        self.free = free_addresses()
        super().__init__("")
        self.names = names
        for name in names:
            self.admit(name)

    def admit(self, name: str) -> str:
        """A new address for it."""
        self.addresses[name] = next(self.free)
        return self.addresses[name]

    def peers(self, name: str) -> dict[str, str]:
        return dict(self.addresses)


class CampaignMember(FaultMember):
    def __init__(self, name: str, network: Growing, directory: Path, options: dict[str, Any]) -> None:
        super().__init__(name, network, directory, options)
        self.script = Path(__file__).with_name("member.py")
        #: How often its present directory was started on.
        self.starts_on_directory = 0

    def launch(self) -> None:
        super().launch()
        self.starts_on_directory += 1

    def wipe(self) -> None:
        """Its disk is lost."""
        shutil.rmtree(self.data_dir)
        self.starts_on_directory = 0


class MembershipHarness(Harness):
    """Use it in a `with` statement: at its end nothing is left, whatever happened."""

    network: Growing
    member_type = CampaignMember

    def __init__(self, directory: Path, names: str = "abc", **options: Any) -> None:
        super().__init__(directory, Growing(names), names, **options)
        self.options = options
        self.clients = dict(CALM)
        self.workers: dict[str, ScriptProcess] = {}
        self.actions: list[Action] = []
        #: Names of members that were removed: what is asked of those may be refused.
        self.gone: set[str] = set()
        #: Of each directory that is no more in use: its member, and how often it was started on.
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
        """The leader's name. One that is removed may be named, and not answer as one."""
        while True:
            with contextlib.suppress(coord.IdentityError, coord.ClosedError, MemberGone):
                return super().leads()

    # -- What is done

    @contextlib.contextmanager
    def action(self, what: str, *, disturbs: bool = False, member: str = "") -> Iterator[None]:
        """Note what is done meanwhile."""
        action = Action(what, clock(), disturbs, member)
        self.actions.append(action)
        yield
        action.ended = clock()

    def fresh(self) -> str:
        """A name that no member ever had."""
        return next(name for name in "abcdefgh" if name not in self.network.addresses)

    def newcomer(self, name: str) -> CampaignMember:
        """A member to be, with an address and an empty directory; it is told of all members there ever were."""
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
        """Ask one member for a change."""
        if kind in ("add", "replace"):
            more.setdefault("address", self.address(name))
        self[asked].call("change", kind=kind, name=name, timeout=MAX_WAIT / 2, **more)

    def add(self, name: str, asked: str, *, start_first: bool = False) -> None:
        """Take in a new member, and wait until it votes."""
        self.newcomer(name)
        with self.action(f"add {name}, asked of {asked}"):
            if start_first:
                self.begin(name)
            self.change(asked, "add", name)
            if not start_first:
                self.begin(name)
            self.until_votes(name)

    def remove(self, name: str, asked: str) -> None:
        """Have it let go, and wait until its process knows."""
        leads = self.leads() == name
        with self.action(f"remove {name}{', the leader' if leads else ''}, asked of {asked}", disturbs=True):
            self.gone.add(name)
            self.out.add(name)
            self.change(asked, "remove", name)
            self.until(lambda: self[name].call("removed"), f"{name} hears that it was removed")
            self.end_of(name)

    def end_of(self, name: str) -> None:
        """Its process ends, and its clients have been told by then."""
        with contextlib.suppress(MemberGone):
            self[name].call("end_clients", timeout=HANGS_SECONDS)
        self.kill(name)
        self.directory_starts.append((name, self[name].starts_on_directory))
        self.names = self.others(name)

    def replace(self, name: str, asked: str = "") -> None:
        """Its disk is lost with its process; a new one comes under its name, and votes."""
        leads = self.leads() == name
        with self.action(
            f"kill -9 of {name}{', the leader' if leads else ''}, and its disk", disturbs=True, member=name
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
        """Stop it, or kill it, and start it again on its directory."""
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
        """Until the leader has it as a voter, and it knows."""

        def votes() -> bool:
            members = self[self.leads()].call("members")
            return name in members and members[name]["voter"] and self[name].call("status")["role"] != "learner"

        self.until(votes, f"{name} votes")

    def acknowledged(self, names: str) -> int:
        """Writes by the clients in these members so far."""
        return sum(self._acknowledged(name) for name in names)

    # -- Processes of clients

    def worker(self, name: str) -> ScriptProcess:
        """Start a process for clients; there are none in it yet."""
        addresses = list(self.network.addresses.values())
        settings = {"addresses": addresses, "group": GROUP, "options": self.options, "directory": str(self.directory)}
        worker = ScriptProcess(Path(__file__).with_name("worker.py"), name, self.directory, **settings)
        self.workers[name] = worker
        worker.start()
        return worker

    # -- The end

    def hashes(self) -> dict[str, str]:
        """Of each member's state, once all have applied the same; they must agree."""
        settled = self.settled()
        check_states(settled)
        return {member.name: status["state_hash"] for member, status in zip(self.alive, settled, strict=True)}


def usage(pid: int) -> tuple[float, float]:
    """Processor seconds a process has used, and the MiB of memory it has."""
    return cpu_seconds(pid), resident_bytes(pid) / (1 << 20)


def named(error: BaseException) -> str:
    """An error as a user meets it."""
    return f"{type(error).__name__}: {error}"


def error_of(member: MemberProcess, do: str, **arguments: Any) -> str:
    """What asking this raises there; "" if nothing."""
    try:
        member.call(do, **arguments)
    except (coord.CoordError, MemberGone) as error:
        return named(error)
    return ""
