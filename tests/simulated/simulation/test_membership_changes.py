"""Members that discover their group through seeds, and give up their vote when they stop.

``COORD_WORLDS`` sets the number of random runs.
"""

import os
import random

import pytest

from coord._backends.member_config import check_seeds
from coord._consensus.machine import commands
from coord._consensus.raft.membership import DEMOTE, FIRST_PROTOCOL, REMOVE
from coord._consensus.raft.roles import LEADER
from coord._features.calls.caller import caller_of
from coord._member.membership_requests import MembershipRequest
from coord._member.replica import member_of
from coord.errors import IdentityError, StorageError
from coord.options import Options
from coord.testing import Group
from coord.testing.disk import DATA, SimDisk
from coord.testing.hardware import Hardware, StartArguments, address_of
from coord.testing.network import NetworkConditions, between
from coord.testing.simulation import Simulation
from coord.testing.virtual import DiskWatcher
from support.slow import slow_after

SEEDS = range(int(os.environ["COORD_WORLDS"])) if "COORD_WORLDS" in os.environ else slow_after(1, range(6))


class SafetyChecker(DiskWatcher):
    def __init__(self):
        self.groups, self.leaders, self.log, self.fewest = set(), {}, {}, 0

    def after_iteration(self, process):
        core = process.replica.core
        self.groups |= {process.replica.identity.group_number} - {0}
        assert len(self.groups) <= 1, "two groups"
        if core.role == LEADER:
            assert self.leaders.setdefault(core.term, core.incarnation) == core.incarnation, "two leaders"
            assert len(core.voters) >= self.fewest

    def applied(self, process, batch):
        assert self.log.setdefault(batch.first, bytes(batch.data)) == batch.data, "two logs"


class Hosts(Simulation):
    def __init__(self, places, seeds="abc", expect=None, seed=1, rough=False):
        faults = {"loss": 0.1, "duplicate": 0.05, "late": 0.03, "jitter": 0.05, "hold": seed % 2 == 0} if rough else {}
        super().__init__(
            seed, (), {}, conditions=NetworkConditions(**faults), hardware=Hardware(0.002), watcher=SafetyChecker()
        )
        for place in places:
            self.furnish(place, place, seeds, expect)

    def furnish(self, place, name, seeds="abc", expect=None, says=None, join=False):
        own = address_of(says or place)
        start = StartArguments({name: own}, seeds=check_seeds([*map(address_of, seeds)], own, expect, join))
        self.add_place(place, name, Options(), start)

    def up(self, places):
        for place in places:
            assert self.live_process(place) or self.start(place) is None
        return self

    def wipe(self, place):
        self.kill(place)
        self.disks[place] = SimDisk()

    def wait(self, seconds):
        self.run_until(lambda: False, self.timeline.now + seconds)

    def until(self, condition):
        assert self.run_until(condition, self.timeline.now + 120), {
            name: (p.failure, p.replica.discovery.why(), p.replica.core.leader, p.replica.core.membership)
            for name, p in self.processes.items()
        }

    def replica(self, place):
        return self.processes[place].replica

    def vote(self, places):
        """Wait until exactly the data directories at these places are the voters, and all of them know it."""
        wanted = {(self.members[place], self.replica(place).identity.incarnation) for place in places}

        def knows(core):
            if not core.leader or core.membership.outgoing or core.commit < core.history.latest_index:
                return False
            voters = {(name, record.incarnation) for name, record in core.membership.members.items() if record.voter}
            return voters == wanted and core.commit > 0

        self.until(lambda: all(knows(self.replica(place).core) for place in places))
        return self

    def call(self, place, function):
        self.processes[place].calls.append(function)
        self.processes[place].wake()

    def change(self, place, kind, name):
        answers = []
        request = MembershipRequest(kind, name, "", True, False, answers.append)
        self.call(place, lambda: self.replica(place).membership_requests.begin(request))
        self.until(lambda: answers)
        return answers[0]

    def stop(self, place):
        """Stop the member as `Node.stop` does with `leave_on_stop`."""
        process, deadline = self.processes[place], self.timeline.now + 3

        def look():
            if process.replica.temporary_demotion.busy and self.timeline.now < deadline:
                self.timeline.after(0.002, look)
            elif not process.dead:
                process.leave(2.0)

        self.call(place, lambda: (process.replica.temporary_demotion.leave(), self.timeline.after(0.002, look)))

    def shake(self, rng, steps, pause, other):
        """Inject random starts, crashes, partitions and calls of `other(place)`. Then heal and start all members."""
        for _ in range(steps):
            place, chance = rng.choice(self.names), rng.random()
            for down in self.names:
                if not self.live_process(down) and rng.random() < 0.4:
                    assert self.start(down, crash_countdown=rng.choice([-1, -1, rng.randrange(50)])) is None
            if chance < 0.15 and self.live_process(place):
                self.processes[place].crash_countdown = rng.randrange(12)
            elif chance < 0.35:
                side = rng.sample(self.names, len(self.names) // 2)
                self.heal()
                self.cut(between(side, [name for name in self.names if name not in side]))
            elif chance < 0.5:
                self.cut([tuple(rng.sample(self.names, 2))])
            elif chance < 0.75:
                self.heal()
            elif self.live_process(place):
                other(place)
            self.wait(rng.uniform(0, pause))
        self.heal()
        self.network.calm = True
        for process in self.alive():
            process.crash_countdown = -1
        self.wait(6)
        return self.up(self.names)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("seeds", "expect"), [("abc", 3), ("abc", 2), ("abcde", 3)])
def test_one_group_forms_under_random_starts_crashes_and_partitions(seeds, expect, seed):
    hosts = Hosts(seeds + "x", seeds, expect, seed, rough=True)
    hosts.shake(random.Random(seed), 40, 0.6, lambda place: None).vote(hosts.names)


@pytest.mark.parametrize("seed", SEEDS)
def test_one_group_forms_although_a_seed_repeatedly_loses_its_disk(seed):
    hosts = Hosts("abc", seed=seed, rough=True)
    hosts.shake(random.Random(seed), 60, 1.0, lambda place: place == "a" and hosts.wipe(place)).vote("abc")


@pytest.mark.parametrize("seed", SEEDS)
def test_three_voters_remain_under_stops_and_crashes_and_all_vote_again(seed):
    hosts = Hosts("abcde", seed=seed, rough=True).up("abcde").vote("abcde")
    hosts.watcher.fewest = 3
    hosts.shake(random.Random(seed), 40, 1.5, hosts.stop).vote("abcde")


def test_a_seed_remembers_after_a_crash_what_it_has_accepted():
    hosts = Hosts("abc", expect=2).up("ab")
    hosts.until(lambda: hosts.watcher.groups)
    unaware = next(place for place in "ab" if not hosts.replica(place).identity.group_number)
    hosts.kill("a", power=True), hosts.kill("b", power=True)
    hosts.up(unaware + "c").wait(20)
    hosts.up("abc").vote("abc")


def test_a_corrupt_bootstrap_record_prevents_the_start():
    hosts = Hosts("a").up("a")
    hosts.kill("a", power=False)
    disk = hosts.disks["a"]
    disk.write(disk.create(f"{DATA}/pledge", 0), 0, [b"coordpl1 damaged"])
    assert isinstance(hosts.start("a"), StorageError)


def test_too_few_seeds_wait_and_report_the_missing_seeds():
    hosts = Hosts("abcx").up("abx")
    hosts.furnish("y", "y", seeds="ay")
    hosts.up("y").wait(30)
    assert not hosts.watcher.groups
    assert "ipc://b: has no data, ipc://c: no answer" in hosts.replica("a").discovery.why()
    hosts.up("c").vote("abcxy")


@pytest.mark.parametrize("third", [{"name": "a"}, {"name": "c", "join": True}])
def test_a_seed_does_not_count_if_its_name_is_a_duplicate_or_it_only_joins(third):
    hosts = Hosts("ab")
    hosts.furnish("c", **third)
    hosts.up("abc").wait(30)
    assert not hosts.watcher.groups


@pytest.mark.parametrize("places", ["a", "abcdefg"])
def test_groups_of_any_size_bootstrap(places):
    Hosts(places, places).up(places).vote(places)


def test_a_seed_list_may_omit_the_member_itself():
    hosts = Hosts("")
    for place in "abc":
        hosts.furnish(place, place, "abc".replace(place, ""), 3)
    hosts.up("abc").vote("abc")


def test_two_wiped_seeds_do_not_bootstrap_a_second_group():
    hosts = Hosts("abc", expect=2).up("abc").vote("abc")
    hosts.wipe("a"), hosts.wipe("b")
    hosts.up("ab").wait(30)
    assert "the group exists" in hosts.replica("a").discovery.why()


def test_the_only_seed_is_found_by_its_group_after_it_lost_its_disk():
    hosts = Hosts("abc", seeds="a").up("abc").vote("abc")
    hosts.wipe("a")
    hosts.wait(5)
    hosts.up("a").vote("abc")


@pytest.mark.parametrize("says", slow_after(1, ["b", "x"]), ids=["the member's address", "its own address"])
@pytest.mark.parametrize("fate", ["runs", "is cut off", "is down"])
def test_a_duplicate_never_takes_the_vote(says, fate):
    hosts = Hosts("abc").up("abc").vote("abc")
    hosts.furnish("x", "b", says=says)
    if fate == "is cut off":
        hosts.cut(between("b", "acx"))
    elif fate == "is down":
        hosts.kill("b")
    hosts.up("x").wait(60)
    hosts.heal()
    hosts.up("b").vote("abc")
    assert not hosts.replica("x").core.log.last_index


def test_a_replacement_at_another_address_joins_once_the_old_member_is_removed():
    hosts = Hosts("abc").up("abc").vote("abc")
    hosts.kill("b")
    hosts.furnish("x", "b")
    hosts.up("x").until(lambda: "is taken" in hosts.replica("x").refusals.reason)
    assert hosts.change("a", REMOVE, "b") is None
    hosts.vote("acx")


def test_a_newcomer_may_correct_its_address():
    hosts = Hosts("abc").up("abc").vote("abc")
    hosts.furnish("x", "d", says="nowhere"), hosts.furnish("d", "d")
    hosts.up("x").until(lambda: "d" in hosts.replica("a").core.membership.members)
    hosts.kill("x")
    hosts.up("d").vote("abcd")


def test_all_members_move_with_their_data():
    hosts = Hosts("abc").up("abc").vote("abc")
    for old, new in zip("abc", "xyz", strict=True):
        hosts.kill(old)
        hosts.furnish(new, old, seeds="xyz")
        hosts.disks[new] = hosts.disks[old]
    hosts.up("xyz").vote("xyz")
    core = hosts.replica("x").core
    hosts.until(lambda: [record.address for record in core.membership.members.values()] == [*map(address_of, "xyz")])


def test_a_duplicate_at_the_address_that_a_member_has_left_does_not_take_its_vote():
    hosts = Hosts("abcd").up("abcd").vote("abcd")
    hosts.kill("d")
    hosts.furnish("x", "d")
    hosts.disks["x"], hosts.disks["d"] = hosts.disks["d"], SimDisk()
    hosts.up("x").vote("abcx").wait(10)
    hosts.cut(between("x", "abcd"))
    for place in "abc":
        hosts.kill(place)
    hosts.up("abcd").wait(30)
    hosts.heal()
    hosts.vote("abcx")


@pytest.mark.parametrize("seed", slow_after(1, range(4)))
def test_three_of_five_voters_can_stop_at_the_same_time(seed):
    hosts = Hosts("abcde", seed=seed).up("abcde").vote("abcde")
    hosts.watcher.fewest = 3
    for place in "abc":
        hosts.stop(place)
    hosts.wait(15)
    assert [process.name for process in hosts.alive()] == ["d", "e"]
    assert hosts.replica("d").status.quorum_ok()
    hosts.up("abc").vote("abcde")


def left():
    hosts = Hosts("abcd").up("abcd").vote("abcd")
    hosts.stop("d")
    hosts.until(lambda: not hosts.live_process("d"))
    return hosts.vote("abc")


def test_a_member_that_left_and_lost_its_disk_votes_again():
    hosts = left()
    hosts.wipe("d")
    hosts.up("d").vote("abcd")


def test_a_member_that_was_demoted_while_away_stays_a_learner():
    hosts = left()
    assert hosts.change("a", DEMOTE, "d") is None
    hosts.up("d").wait(20)
    hosts.stop("d")
    hosts.until(lambda: not hosts.live_process("d"))
    hosts.up("d").wait(20)
    hosts.vote("abc")


def test_a_member_removed_while_down_stops_after_its_restart():
    hosts = left()
    assert hosts.change("a", REMOVE, "d") is None
    hosts.wait(10)
    hosts.up("d").until(lambda: isinstance(hosts.processes["d"].failure, IdentityError))


def test_a_member_that_returns_through_a_snapshot_votes_again():
    hosts = Hosts("abcde")
    hosts.options = dict.fromkeys("abcde", Options(snapshot_entries=100))
    hosts.up("abcd").vote("abcd").stop("d")
    hosts.wait(10)
    hosts.up("e").vote("abce")
    leader = hosts.replica("a").core.leader
    for _ in range(400):
        hosts.processes[leader].propose(commands.put, ("k", b"\x01"), lambda reply: None)
        hosts.wait(0.02)
    assert hosts.replica(leader).core.log.first_index > hosts.replica(leader).core.history.latest_index
    hosts.up("d").vote("abcde")


def test_a_newcomer_asks_again_if_its_addition_is_rolled_back():
    hosts = Hosts("abcx").up("abc").vote("abc")
    hosts.wait(5)
    leader = hosts.replica("a").core.leader
    others = "abc".replace(leader, "")
    hosts.cut(between(leader + "x", others))
    hosts.up("x").until(lambda: "x" in hosts.replica("x").core.membership.members)
    hosts.wait(15)
    hosts.heal()
    hosts.vote("abcx")


def test_a_voter_stops_accepting_for_registers_before_it_is_demoted():
    with Group(members=5, virtual=True) as group:
        leader, demoted = group.leader(), group.followers()[0].name
        machine = member_of(caller_of(leader).loop).machine

        def acceptors():
            return {seat.name for seat in machine.roster.seats if seat.number in machine.roster.acceptors}

        leader.register("r").set(1)
        leader.cluster.demote(demoted)
        assert acceptors() == set("abcde") - {demoted}
        leader.cluster.promote(demoted)
        group.wait_until(lambda: demoted in acceptors(), 5.0)


def test_a_group_whose_member_has_never_started_has_every_feature():
    with Group(members=5, virtual=True) as group:
        group.kill("e")
        follower = group.followers()[0]
        follower.register("owner").set("a")
        follower.cluster.add("n" * 64, "ipc://n", learner=True)
        follower.cluster.demote(follower.name)
        membership = member_of(caller_of(group.leader()).running_loop()).core.membership
        assert (membership.protocol, membership.members["e"].protocol) == (FIRST_PROTOCOL, 0)
