"""Members restart at new addresses, and their `peers` list only the original addresses of the others."""

import pytest

from coord.options import Options
from coord.testing.hardware import Hardware, StartArguments, address_of
from coord.testing.simulation import Simulation
from coord.testing.virtual import DiskWatcher


class Machines(Simulation):
    """Member "a" starts at place "a", and moves to place "A"."""

    def __init__(self, names):
        super().__init__(1, (), {}, hardware=Hardware(0.002), watcher=DiskWatcher())
        original = {name: address_of(name) for name in names}
        for place in names + names.upper():
            name = place.lower()
            self.add_place(place, name, Options(), StartArguments({**original, name: address_of(place)}))
        for name in names:
            assert self.start(name) is None
        self.settle()

    def move(self, name):
        self.kill(name, power=False)
        self.disks[name.upper()] = self.disks[name]
        assert self.start(name.upper()) is None

    def restart(self, place):
        self.kill(place, power=False)
        assert self.start(place) is None

    def settle(self):
        """Check that all running members have a session under one leader, and return the leader's place."""
        self.run_until(lambda: False, self.timeline.now + 15)
        assert [process.name for process in self.alive() if not process.replica.own.is_valid] == []
        assert not any(name.lower() not in self.names for process in self.alive() for name in process.peers)
        [leader] = [process.name for process in self.alive() if process.replica.core.is_established_leader]
        return leader


def test_a_moved_member_finds_a_leader_that_has_moved():
    group = Machines("abc")
    group.move("c")
    for _ in range(20):
        if (leader := group.settle()) == "C":
            break
        group.pause(leader, 5)
    assert leader == "C"
    group.move("a")
    assert group.settle() == "C"


@pytest.mark.parametrize("restart", [False, True])
def test_moved_followers_survive_the_loss_of_their_only_common_contact(restart):
    group = Machines("abc")
    leader = group.settle()
    followers = "abc".replace(leader, "")
    for name in followers:
        group.move(name)
        assert group.settle() == leader
    if restart:
        for place in followers.upper():
            group.restart(place)
        group.settle()
    group.kill(leader, power=False)
    group.settle()


def test_a_follower_learns_the_address_of_another_that_has_moved():
    group = Machines("abc")
    leader = group.settle()
    first, second = "abc".replace(leader, "")
    for name in first, second:
        group.move(name)
        group.settle()
    [replica] = [process.replica for process in group.alive() if process.name == first.upper()]
    assert replica.joining.peers()[second] == address_of(second.upper())


def test_all_but_one_member_move_together():
    group = Machines("abcde")
    for name in "abcd":
        group.move(name)
    group.settle()
    group.kill("e", power=False)
    group.settle()
