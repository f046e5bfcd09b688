"""Misuses the membership API on real processes under load.

Each case must raise a specific error that names the remedy, and the group must keep serving.
"""

import contextlib
import re
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import coord
from real.campaigns.faults.record import read_records
from real.campaigns.membership import service
from real.campaigns.membership.campaign import OPTIONS, Campaign, finish
from real.campaigns.membership.harness import CALM, CampaignMember, MembershipHarness, error_of, named
from support.member_processes import MemberGone
from support.waiting import MAX_WAIT

HEAD = ["action", "response", "writes of the group meanwhile", "longest gap, ms"]
#: The number of writes that each member must complete during a misuse.
WRITES = 3
#: The timeout, in seconds, of waits that are not expected to succeed.
IN_VAIN = 1.0
#: Seconds. Shorter than the time that a partitioned leader takes to step down.
SHORT_TIMEOUT = 0.3


@dataclass(slots=True)
class Case:
    """One misuse: the action, its result, and its start and end."""

    done: str
    said: str
    began: float
    ended: float

    def cells(self, times: list[float]) -> list[str]:
        inside = [time for time in times if self.began <= time <= self.ended]
        gap = service.longest_gap([self.began, *inside, self.ended], [])
        return [self.done, self.said.replace("|", "/"), str(len(inside)), f"{1000 * gap.seconds:.0f}"]


class Misuse:
    """The cases so far, in one group."""

    def __init__(self, harness: MembershipHarness, full: bool) -> None:
        self.harness = harness
        #: Whether to try every invalid change on a follower too, instead of only the first. Followers forward them all
        #: to the leader.
        self.full = full
        self.cases: list[Case] = []

    def case(self, done: str, expected: str, do: Callable[[], str], *, serving: str = "") -> None:
        """Run `do`, whose result must match `expected`. The members in `serving` must keep completing writes."""
        with self.harness.action(done, disturbs=True):
            said = do()
            if serving:
                self.harness.progress(serving, WRITES)
        assert re.match(expected, said), f"{done}: {said or 'nothing was said'}, and not {expected}"
        action = self.harness.actions[-1]
        self.cases.append(Case(done, said, action.began, action.ended))

    def change(self, asked: str, kind: str, name: str, **more: Any) -> str:
        return error_of(self.harness[asked], "change", kind=kind, name=name, **more)


def _unknown_peer(harness: MembershipHarness, name: str, directory: str, **settings: Any) -> CampaignMember:
    """Prepare, but do not start, a process that is not a member, although it may use a member's name."""
    place = harness.directory / directory
    place.mkdir()
    if name not in harness.network.addresses:
        harness.network.admit(name)
    unknown_peer = CampaignMember(name, harness.network, place, harness.options)
    unknown_peer.settings["bind"] = unknown_peer.settings["peers"][name] = next(harness.network.free)
    unknown_peer.settings.update(settings)
    harness.cleanup.callback(unknown_peer.close)
    return unknown_peer


def _start(member: CampaignMember) -> str:
    try:
        member.start()
    except (coord.CoordError, MemberGone) as error:
        return named(error)
    return ""


def _write(harness: MembershipHarness, member: CampaignMember) -> str:
    """Start the member, wait until the group has rejected it, and return the error of its start or of a write."""
    if said := _start(member):
        return said
    harness.until(lambda: member.call("removed") or member.call("measurements")["refusal"], f"{member.name} is refused")
    return error_of(member, "put", key="k/unknown_peer", value=f"by {member.name} of nobody", timeout=IN_VAIN)


def names_that_make_no_sense(misuse: Misuse) -> None:
    harness = misuse.harness
    leader = harness.leads()
    follower = harness.others(leader)[0]
    free = next(harness.network.free)
    for asked, who in ((leader, "the leader"), (follower, "a follower")):
        of = f", of {who}"
        tries: list[tuple[str, str, str, str, dict[str, Any]]] = [
            (f"add a member twice{of}", r"MembershipError: .*is already a member", "add", "b", {"address": free}),
            (f"remove an unknown one{of}", r"MembershipError: .*is not a member\. The members", "remove", "x", {}),
            (f"promote an unknown one{of}", r"MembershipError: .*is not a member\. The members", "promote", "x", {}),
            (f"promote a voter{of}", r"MembershipError: .*is already a voter", "promote", "b", {}),
            (f"replace an unknown one{of}", r"MembershipError: .*is not a member", "replace", "x", {"address": free}),
            (f"add at no address{of}", r"ConfigurationError: .*address", "add", "x", {"address": "nonsense"}),
        ]
        for done, expected, kind, name, more in tries if misuse.full or asked == leader else tries[:1]:
            misuse.case(done, expected, partial(misuse.change, asked, kind, name, **more), serving="abc")


def changes_at_once(misuse: Misuse) -> None:
    """Concurrent changes are serialized. A caller that times out gets an error that gives the reason."""
    harness = misuse.harness

    def together() -> str:
        for name in "xyz":
            harness.network.admit(name)
        asked: list[Future[Any]] = []
        for number, name in enumerate("xyz"):
            more = {"address": harness.address(name), "learner": True, "timeout": MAX_WAIT / 2}
            asked.append(harness["abc"[number]].ask("change", kind="add", name=name, **more))
        for answer in asked:
            answer.result(MAX_WAIT)
        asked = [
            harness["abc"[number]].ask("change", kind="remove", name=name, timeout=MAX_WAIT / 2)
            for number, name in enumerate("xyz")
        ]
        for answer in asked:
            answer.result(MAX_WAIT)
        members = ", ".join(harness[harness.leads()].call("members"))
        return f"all made, one after the other; members are {members}"

    misuse.case("three changes at once, twice", "all made.*are a, b, c$", together, serving="abc")
    _change_behind_another(misuse)
    for name in "xyz":
        del harness.network.addresses[name]


def _change_behind_another(misuse: Misuse) -> None:
    """Ask for a second change while the first cannot commit, because both followers are paused."""
    harness = misuse.harness
    leader = harness.leads()
    followers = harness.others(leader)

    def add(name: str, timeout: float) -> str:
        return misuse.change(leader, "add", name, address=harness.address(name), learner=True, timeout=timeout)

    def hurried() -> str:
        # The first call times out, and its change stays in the leader's log.
        add("x", SHORT_TIMEOUT / 3)
        said = add("y", SHORT_TIMEOUT)
        pending = sorted({"x", "y"} & harness[leader].call("members").keys())
        assert len(pending) <= 1, "the leader started a change while another one had not committed"
        for follower in followers:
            harness.resume(follower)
        harness.leads()
        return f"{said}; pending: {', '.join(pending)}"

    answers = (
        "MembershipError: .*another change is in progress.*; pending: x$",
        # On a busy machine, the first change may not have started. Then the second one is pending instead.
        "OutcomeUnknown: .*; pending: y$",
        # Or the leader, without answers from its followers, has stepped down, or its thread did not run in time.
        "Unavailable: .*(could not reach a Raft leader|starved)",
    )
    with harness.action("both followers are paused", disturbs=True):
        for follower in followers:
            harness.pause(follower)
        misuse.case("a change while another one is under way, in a hurry", "|".join(answers), hurried, serving="abc")
    for name in sorted({"x", "y"} & harness[harness.leads()].call("members").keys()):
        harness.change(harness.leads(), "remove", name)


def majorities(misuse: Misuse) -> None:
    harness = misuse.harness
    leader = harness.leads()
    still, other = list(harness.others(leader))

    def remove_other() -> str:
        return misuse.change(leader, "remove", other, timeout=MAX_WAIT / 2)

    with harness.action(f"{still} is paused", disturbs=True, member=still):
        harness.pause(still)
        misuse.case(
            "remove one of two that answer, of three",
            rf"MembershipError: .*no answer from {still}",
            remove_other,
            serving=leader + other,
        )
        harness.resume(still)
    harness.progress("abc", 3)


def two_of_a_name(misuse: Misuse) -> None:
    harness = misuse.harness
    name = harness.others(harness.leads())[0]
    twin = _unknown_peer(harness, name, "twin")
    misuse.case(
        "a second process with a member's name",
        r"IdentityError: .*stop this process",
        partial(_write, harness, twin),
        serving="abc",
    )
    twin.kill()
    same = _unknown_peer(harness, name, "same", data_dir=harness[name].settings["data_dir"])
    misuse.case(
        "a second process on a member's directory", r"IdentityError: .*in use", partial(_start, same), serving="abc"
    )


def wrong_groups(misuse: Misuse) -> None:
    harness = misuse.harness
    foreign = _unknown_peer(harness, "d", "foreign", group="another")
    misuse.case(
        "a member of another group, at its own address",
        r"IdentityError: .*refused by group 'faults': . knows no member 'd'",
        lambda: _write(harness, foreign),
        serving="abc",
    )
    address = foreign.settings["bind"]

    def add_foreign() -> str:
        said = misuse.change(harness.leads(), "add", "d", address=address, timeout=MAX_WAIT / 2)
        harness.hold(IN_VAIN)
        votes = harness[harness.leads()].call("members")["d"]["voter"]
        heard = error_of(foreign, "put", key="k/foreign", value="by a foreign one", timeout=IN_VAIN)
        misuse.change(harness.leads(), "remove", "d", timeout=MAX_WAIT / 2)
        return f"{said or 'added'}, {'and it votes' if votes else 'and never votes'}; it says: {heard}"

    misuse.case("that one is added", "added, and never votes", add_foreign, serving="abc")
    foreign.kill()
    name = harness.others(harness.leads())[0]
    with harness.action(f"{name} is killed", disturbs=True, member=name):
        harness.kill(name)
        harness[name].settings["group"] = "another"
        harness.out.add(name)
        others = harness.others(name)
        misuse.case(
            "a directory of this group, for another one",
            r"IdentityError: .*belongs to group",
            lambda: _start(harness[name]),
            serving=others,
        )
        harness[name].close()
        harness[name].settings["group"] = "faults"
        harness.again(name)
    harness.progress(name, 3)
    worker = harness.workers["w"]
    misuse.case(
        "a client of another group",
        r"IdentityError: .*another",
        lambda: error_of(worker, "connect_elsewhere", group="another"),
        serving="abc",
    )


def lost_disk(misuse: Misuse) -> None:
    """Start a wiped member under its old name, and replace it. Then start a removed member on its old directory."""
    harness = misuse.harness
    name = harness.others(harness.leads())[0]
    with harness.action(f"the disk of {name} is lost", disturbs=True, member=name):
        harness.kill(name)
        harness[name].wipe()
        harness.out.add(name)
        others = harness.others(name)
        misuse.case(
            "a wiped disk, under the old name",
            r"IdentityError: .*replace the member",
            lambda: _write(harness, harness[name]),
            serving=others,
        )
    harness.out.discard(name)
    harness.change(harness.leads(), "replace", name)
    harness[name].call("begin_clients", **harness.clients)
    harness.until_votes(name)
    harness.progress("abc", 3)
    harness.add("d", asked=harness.leads())
    goes = harness.others(harness.leads() + "d")[0]
    harness.remove(goes, asked="d")
    harness.out.add(goes)
    misuse.case(
        "a removed member, on its old directory",
        # The member may have forwarded the write to a leader before it learned of its removal.
        r"(IdentityError|OutcomeUnknown): .*(removed|knows no member)",
        lambda: _write(harness, harness[goes]),
        serving=harness.names,
    )
    harness[goes].close()


CASES = (names_that_make_no_sense, changes_at_once, majorities, two_of_a_name, wrong_groups, lost_disk)
_LOADED = Campaign("misuse", lambda harness: None, options=OPTIONS)


def misuse_all(directory: Path, full: bool = True) -> list[list[str]]:
    """Run every misuse on one group under load, and return the rows of the table.

    Raises AssertionError if a misuse gives the wrong error or disturbs the group.
    """
    with MembershipHarness(directory, "abc", **OPTIONS) as harness:
        harness.begin("a", "b", "c")
        harness.leads()
        harness.worker("w").call("begin_loads", count=1, **CALM)
        harness.progress("abc")
        misuse = Misuse(harness, full)
        for cases in CASES:
            cases(misuse)
        finish(_LOADED, harness, 0.0)
    recorded = read_records(directory.glob("*.history"))
    times = [call.returned for call in recorded.acknowledged()]
    rows = [case.cells(times) for case in misuse.cases]
    idle = [row[0] for row in rows if row[2] == "0"]
    assert not idle, f"nothing was written during {idle}"
    return rows


# ---------------------------------------------------------------------------------------------------------------------
# A second bootstrap.


@contextlib.contextmanager
def _moved(harness: MembershipHarness, place: Path) -> Iterator[None]:
    """Move the members' directories to `place`. On exit, restore them over the directories that replaced them."""
    place.mkdir()
    for name in harness.names:
        shutil.move(harness[name].data_dir, place / name)
    yield
    for name in harness.names:
        shutil.rmtree(harness[name].data_dir)
        shutil.move(place / name, harness[name].data_dir)


def found_again(directory: Path) -> list[list[str]]:
    """Restart all members on empty directories, which bootstraps another group with the same name and addresses.

    Clients and members of the first group must be rejected. With the original directories, the first group and its data
    must return.
    """
    rows = []
    with MembershipHarness(directory, "abc", **OPTIONS) as harness:
        harness.start("a", "b", "c")
        harness[harness.leads()].call("put", key="kept", value="first", timeout=MAX_WAIT)
        worker = harness.worker("w")
        worker.call("begin_crowd", first=0, count=2)
        first = harness["a"].call("status")["cluster_id"]
        harness.kill("a", "b", "c")
        kept = directory / "kept"
        with _moved(harness, kept):
            harness.start("a", "b", "c")
            harness[harness.leads()].call("put", key="kept", value="second", timeout=MAX_WAIT)
            second = harness["a"].call("status")["cluster_id"]
            assert first != second, "the two groups have the same cluster id"
            rows.append(["three members on empty directories, at the old addresses", "another group", "", ""])

            def refused() -> str:
                said = error_of(worker, "write", key="kept", value="by a client of the first", timeout=IN_VAIN)
                # The write may have been in flight at its timeout, so try again.
                return "" if said.startswith("OutcomeUnknown") else said or "ok"

            said = harness.until(refused, "a client of the first group gets a definite response")
            assert said.startswith(("IdentityError", "Unavailable")), said
            rows.append(["a client of the first group writes", said, "", ""])
            one = harness.others(harness.leads())[0]
            harness.kill(one)
            own = harness[one].settings["data_dir"]
            harness[one].settings["data_dir"] = str(kept / one)
            harness.out.add(one)
            said = _write(harness, harness[one])
            assert said.startswith("IdentityError"), f"a write on a member of the first group gave: {said or 'ok'}"
            rows.append(["a member of the first group, among those of the second", said, "", ""])
            harness[harness.leads()].call("put", key="kept", value="second still", timeout=MAX_WAIT)
            harness[one].kill()
            harness[one].settings["data_dir"] = own
            harness.out.discard(one)
            harness.kill(*harness.others(one))
        harness.start("a", "b", "c")
        leader = harness[harness.leads()]
        assert leader.call("status")["cluster_id"] == first, "the restored group has another cluster id"
        found = leader.call("entry", key="kept", linearizable=True, timeout=MAX_WAIT)
        assert found[0] == "first", f"the first group had 'first', and has {found}"
        error = error_of(worker, "write", key="kept", value="by a client", timeout=MAX_WAIT)
        said = f"all is there; its client writes: {error or 'ok'}"
        rows.append(["the first group's directories again", said, "", ""])
        assert not error, f"a client of the first group cannot write to it again: {error}"
        harness.hashes()
    return rows


ALL: dict[str, Callable[[Path], list[list[str]]]] = {
    "misuse: each by its name, under load": misuse_all,
    "misuse: a second foundation": found_again,
}
