"""If two groups with the same name list each other, one stops. Stray members and stale lists stop no group."""

import pytest

from coord._backends.backup.new_group import force_new_group, raise_tokens
from coord._backends.backup.survey import survey
from coord._backends.member_config import check_seeds
from coord._consensus.raft.membership import ADD, REMOVE
from coord._consensus.storage.offline import open_stopped
from coord._member.membership_requests import MembershipRequest
from coord._reporting.member_problems import member_problems
from coord.errors import IdentityError
from coord.options import Options
from coord.testing.disk import DATA, SimDisk
from coord.testing.hardware import Hardware, StartArguments, address_of
from coord.testing.network import between
from coord.testing.simulation import Simulation
from coord.testing.virtual import DiskWatcher

BOTH_LISTS = pytest.mark.parametrize("seeds", [False, True], ids=["peers", "seeds"])


class Overlaps(DiskWatcher):
    """Counts the loop iterations after which two groups have a leader with a quorum."""

    count = 0

    def after_iteration(self, process):
        leaders = [each.replica for each in process.simulation.alive() if each.failure is None]
        self.count += len({each.identity.cluster_id for each in leaders if each.core.is_established_leader}) > 1


class Machines(Simulation):
    def __init__(self, seeds=False):
        super().__init__(1, (), {}, hardware=Hardware(0.002), watcher=Overlaps())
        self.use_seeds = seeds
        for name in "abcde":
            self.add_place(name, name, Options(), StartArguments({}))

    def up(self, names, listed, join=False):
        """Start or restart members whose peers or seeds are `listed`."""
        addresses = {name: address_of(name) for name in listed}
        for name in names:
            self.down(name)
            self.starts[name] = StartArguments(addresses, join=join)
            if self.use_seeds:
                seeds = check_seeds([*addresses.values()], address_of(name), len(listed) // 2 + 1, join)
                self.starts[name] = StartArguments({name: address_of(name)}, seeds=seeds)
            assert self.start(name) is None
        return self

    def alone(self, name):
        """Start a group of one without an address, as `coord.open(data_dir=...)` does, and stop it."""
        self.starts[name] = StartArguments({name: ""})
        assert self.start(name) is None
        return self.expect(name).down(name)

    def down(self, names):
        for name in names:
            self.kill(name, power=False)
        return self

    def wipe(self, names):
        for name in names:
            self.down(name).disks[name] = SimDisk()
        return self

    def recover(self, name):
        stopped = open_stopped(DATA, mint=lambda: 7, files=self.down(name).disks[name], segment_bytes=4096)
        found = survey(stopped)
        force_new_group(stopped, found, 7, raise_tokens(found.replayed.machine))
        stopped.close()
        return self

    def change(self, at, kind, name, address=""):
        answers, process = [], self.processes[at]
        address = address or (address_of(name) if kind == ADD else "")
        request = MembershipRequest(kind, name, address, False, False, answers.append)
        process.calls.append(lambda: process.replica.membership_requests.begin(request))
        process.wake()
        self.run_until(lambda: answers, self.timeline.now + 60)
        assert answers == [None]
        return self

    def wait(self, seconds):
        self.run_until(lambda: False, self.timeline.now + seconds)
        return self

    def serving(self):
        return "".join(
            name for name in self.names if self.live_process(name) and self.processes[name].replica.status.quorum_ok()
        )

    def advice(self, name):
        facts = self.processes[name].replica.status.facts()
        return " ".join(problem.advice for problem in member_problems("g", facts))

    def refusing(self):
        return "".join(
            name for name, process in sorted(self.processes.items()) if "split brain" in str(process.failure)
        )

    def expect(self, serving, stopped=""):
        """Wait for that state, and check that it outlasts an election timeout."""
        self.run_until(lambda: (self.serving(), self.refusing()) == (serving, stopped), self.timeline.now + 30)
        assert (self.wait(3.5).serving(), self.refusing()) == (serving, stopped)
        return self


@BOTH_LISTS
@pytest.mark.parametrize("pause", [0, 8])
@pytest.mark.parametrize("order", ["abc", "bac", "bca"])
def test_one_machine_and_two_new_ones_never_serve_as_two_groups(order, pause, seeds):
    machines = Machines(seeds).alone("a")
    for name in order:
        machines.up(name, "abc").wait(pause)
    if pause and order[-1] == "a":
        machines.expect("bc", stopped="a")
    else:
        machines.expect("abc" if seeds else "a")
    assert not machines.watcher.count


def two_groups(seeds):
    """Return machines on which `a` has its own group and is down, and `b` and `c` serve another."""
    return Machines(seeds).alone("a").up("bc", "abc").expect("bc")


@BOTH_LISTS
def test_the_error_names_the_other_group_and_the_remedy(seeds):
    error = two_groups(seeds).up("a", "abc").wait(1).processes["a"].failure
    assert isinstance(error, IdentityError)
    assert f"its {'seeds' if seeds else 'peers'} include" in str(error) and "join=True" in str(error)
    assert "COORD_JOIN=1" in str(error)


@BOTH_LISTS
@pytest.mark.parametrize("pause", [0, 0.7, 10])
def test_the_contradicted_member_stops_before_the_other_group_has_a_leader(pause, seeds):
    machines = two_groups(seeds).down("bc").up("a", "abc").wait(pause)
    machines.up("bc", "abc").expect("bc", stopped="a")
    assert not machines.watcher.count


@BOTH_LISTS
def test_the_smaller_group_stops_when_a_partition_heals(seeds):
    machines = two_groups(seeds)
    machines.cut(between("a", "bc"))
    machines.up("a", "abc").expect("abc").heal()
    assert machines.wait(3.1).serving() == "bc"


def test_a_known_conflict_lasts_while_the_other_group_has_no_leader():
    machines = two_groups(False).down("c").wait(10).up("a", "abc")
    machines.processes["a"].replica.discovery.split_brain.remember("an earlier conflict", lambda conflict: None)
    machines.expect("", stopped="a")


def test_a_member_that_was_added_but_bootstrapped_another_group_is_detected():
    machines = Machines().alone("a").up("a", "abc").expect("a").change("a", ADD, "b").change("a", ADD, "c").down("a")
    machines.up("bc", "abc").expect("bc").up("a", "abc").expect("bc", stopped="a")


def test_all_members_of_a_smaller_group_stop():
    machines = Machines().up("ab", "ab").expect("ab").down("ab").up("cde", "abcde").expect("cde")
    machines.up("ab", "abcde").expect("cde", stopped="ab")


@BOTH_LISTS
@pytest.mark.parametrize("pause", [0, 1.4, 10])
def test_one_of_two_groups_of_one_serves(pause, seeds):
    machines = Machines(seeds).alone("a").alone("b").up("b", "abc").wait(pause).up("a", "abc").wait(15)
    assert sorted([machines.serving(), machines.refusing()]) == ["a", "b"]
    assert not machines.watcher.count


@pytest.mark.parametrize("kept", ["a", "bc"])
def test_the_remedy_keeps_either_group(kept):
    machines = two_groups(False).up("a", "abc").expect("bc", stopped="a")
    machines.wipe("bc" if kept == "a" else "a").up("abc", "abc", join=True)
    if kept == "a":
        machines.expect("a").change("a", ADD, "b").change("a", ADD, "c")
    machines.expect("abc")


@BOTH_LISTS
@pytest.mark.parametrize("returning", ["a", "ab"])
def test_members_that_return_after_a_recovery_neither_serve_nor_stop_the_new_group(returning, seeds):
    machines = Machines(seeds).up("abc", "abc").expect("abc").down("ab").recover("c").up("c", "abc").expect("c")
    machines.up(returning, "abc").expect("c").up("c", "abc").expect("c")
    assert "coord recover" in machines.processes["a"].replica.refusals.reason
    assert not machines.watcher.count


@BOTH_LISTS
def test_members_that_know_of_a_recovery_do_not_revive_their_group_while_the_new_one_is_down(seeds):
    machines = Machines(seeds).up("abc", "abc").expect("abc").down("ab").recover("c").up("c", "abc").expect("c")
    machines.up("ab", "abc").expect("c").down("c").wait(30).up("c", "abc").expect("c")


@pytest.mark.parametrize("stray", "abc")
def test_a_member_that_was_paused_during_a_recovery_stops_nobody(stray):
    machines = Machines().up("abc", "abc").expect("abc")
    lost, kept = "abc".replace(stray, "")
    machines.pause(stray, 20)
    machines.down(lost).recover(kept).up(kept, "abc").wait(20).expect(kept)


@BOTH_LISTS
def test_a_member_that_was_recovered_by_mistake_does_not_stop_its_old_group(seeds):
    machines = Machines(seeds).up("abc", "abc").expect("abc").recover("c").wait(10)
    machines.up("c", "abc").expect("ab", stopped="c")
    assert not machines.watcher.count


def moved_group():
    """Return a group of `c`, `d` and `e`, of which `c` still lists the removed members `a` and `b`."""
    machines = Machines().up("abc", "abc").expect("abc").change("c", ADD, "d").change("c", ADD, "e")
    machines.up("de", "abcde", join=True).expect("abcde")
    return machines.down("a").change("c", REMOVE, "a").down("b").change("c", REMOVE, "b").expect("cde")


def test_removed_members_that_return_stop_nobody():
    moved_group().up("ab", "abc").expect("cde").up("c", "abc").expect("cde")


def test_a_removed_member_that_serves_alone_does_not_stop_a_larger_group():
    machines = moved_group().recover("a")
    machines.cut(between("a", "cde"))
    machines.up("a", "abc").expect("acde").heal()
    machines.expect("cde", stopped="a")


def test_a_group_that_reuses_addresses_from_a_stale_list_stops_nobody():
    moved_group().wipe("ab").up("ab", "ab").expect("abcde").up("c", "abc").expect("abcde")


def test_a_member_that_waits_to_be_added_does_not_answer_from_its_empty_copy():
    machines = Machines().up("a", "a").expect("a").up("bc", "abc", join=True).wait(10)
    waiting = machines.processes["b"]
    assert waiting.replica.status.is_loading(waiting.local())
    assert "coord member add" in waiting.replica.refusals.from_other_groups["a"]


def recovered_on_c():
    return Machines().up("abc", "abc").expect("abc").down("ab").recover("c").up("c", "abc").expect("c")


@pytest.mark.parametrize("join", [False, True], ids=["bootstraps", "joins"])
@pytest.mark.parametrize(("name", "peers"), [("a", "abc"), ("d", "cd")], ids=["rebuilt", "new"])
def test_an_unlisted_member_gets_the_command_that_adds_it(name, peers, join, caplog):
    machines = recovered_on_c().wipe(name).up(name, peers, join=join).wait(10)
    command = f"`coord member add {name} {address_of(name)}` on the machine of a current member, such as c"
    advice = machines.advice(name)
    assert command in advice and "member replace" not in advice and "HOST" not in advice
    assert sum(command in line for line in caplog.messages) == 1
    machines.change("c", ADD, name).expect("".join(sorted(name + "c")))
    assert "member add" not in machines.advice(name)


@pytest.mark.parametrize(("name", "peers"), [("a", "abc"), ("d", "cd")], ids=["rebuilt", "new"])
def test_a_member_that_was_added_at_a_wrong_address_is_not_sent_to_add_it_again(name, peers):
    machines = recovered_on_c().wipe(name).up(name, peers, join=True).wait(10)
    machines.change("c", ADD, name, address_of("e")).wait(10)
    advice = machines.advice(name)
    assert "member add" not in advice and f"is waiting for {name!r} to join" in advice


def test_a_listed_member_without_its_data_gets_the_command_that_replaces_it():
    machines = Machines().up("abc", "abc").expect("abc").wipe("a").up("a", "abc").expect("bc").wait(10)
    advice = machines.advice("a")
    assert f"`coord member replace a {address_of('a')}`" in advice and "member add" not in advice


def test_an_emptied_member_of_a_group_that_has_grown_gets_the_command_that_replaces_it():
    machines = Machines().up("abc", "abc").expect("abc").up("d", "abcd", join=True).change("a", ADD, "d").expect("abcd")
    advice = machines.wipe("a").up("a", "abcd").wait(10).advice("a")
    assert f"`coord member replace a {address_of('a')}`" in advice and "Check COORD_PEERS" in advice
    assert "two groups" not in advice


def test_a_group_without_a_leader_is_not_reported_to_have_one():
    machines = Machines().up("abc", "abc").expect("abc").down("bc").wait(10).up("d", "abcd", join=True).wait(10)
    advice = machines.advice("d")
    assert "a knows no member 'd'" in advice and "which has a Raft leader" not in advice


def test_a_member_without_data_is_not_a_second_group(caplog):
    machines = Machines().up("de", "de").expect("de").up("c", "c").expect("cde").wipe("d").up("d", "cde").wait(10)
    assert set(machines.processes["d"].replica.refusals.from_other_groups) == {"c", "e"}
    assert "two groups" not in caplog.text + machines.advice("d")


def test_a_first_start_that_waits_for_its_peers_says_when_to_remove_the_shortcut():
    advice = Machines().up("ab", "abc").down("b").wait(10).advice("a")
    assert "COORD_EXPECT" in advice and "Remove that setting once the group has started" in advice
    assert "member add" not in advice


def test_neither_of_two_groups_with_the_same_members_advises_discarding_data():
    machines = Machines().up("abc", "abc").expect("abc").down("a").wipe("bc").up("bc", "abc").expect("bc")
    machines.up("a", "abc").expect("bc").wait(10)
    leader = next(name for name in "bc" if machines.processes[name].replica.core.leading)
    for name in "a", leader:
        advice = machines.advice(name)
        assert "there are two groups" in advice and '"Two groups" in docs/operations/recovery.md' in advice
        assert "member replace" not in advice and "original data" not in advice
    advice = machines.down("a").wait(20).advice(leader)
    assert "does not respond" in advice and "two groups" not in advice


@pytest.mark.parametrize("has_run", [False, True], ids=["restarted", "partitioned"])
def test_data_that_a_recovery_has_superseded_is_not_a_second_group(has_run):
    machines = Machines().up("abc", "abc").expect("abc")
    machines.cut(between("a", "bc"))
    machines.down("b").recover("c").up("c", "abc").expect("c").wipe("b").up("b", "abc", join=True)
    machines.change("c", ADD, "b").expect("bc").heal()
    if not has_run:
        machines.up("a", "abc")
    advice = machines.wait(10).advice("a")
    assert "`coord recover` has moved" in advice and f"`coord member add a {address_of('a')}`" in advice
    assert "two groups" not in advice and "member replace" not in advice


def test_a_complete_group_probes_nobody():
    machines = Machines().up("abc", "abc").expect("abc")
    assert not any(process.replica.joining.dialled for process in machines.alive())
