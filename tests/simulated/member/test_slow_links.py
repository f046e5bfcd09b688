"""Bulk data on links with a limited bandwidth, with default options."""

import random
import re
from contextlib import contextmanager

import pytest

import coord
import coord.testing
from coord._reporting.member_problems import member_problems
from coord.transports.base import UP
from simulated.reporting.surveyed import Surveyed
from support.slow import slow, slow_after

pytestmark = pytest.mark.quick

LARGEST = 65_000
#: Mbit/s, and the round trip in seconds.
LINKS = [[1, 0.3], [4, 0.002], *slow([1, 0.002], [2, 0.1], [10, 0.3], [100, 0.3])]


class Site(Surveyed):
    def __init__(self, group):
        super().__init__(group)
        self.network = group._runtime.simulation.network
        self.holds = [node.lock(node.name).acquire() for node in (group[self.leader], group[self.followers[0]])]
        self.term = self.replica(self.leader).core.term
        self._rng = random.Random(0)

    def limit(self, names, link):
        megabits, round_trip = link
        self.group.delay = round_trip / 2
        self.network.bandwidth = dict.fromkeys(names, megabits * 125_000)
        self.network.bytes_sent.clear()

    def write(self, name, count, size, keys=30):
        config = self.group[name].config
        return [config.put_async(f"key/{n % keys}", self._rng.randbytes(size), timeout=600) for n in range(count)]

    def watch_until(self, condition, seconds):
        """Check each second that the group is undisturbed. Return the problems that the leader has listed."""
        texts = []
        for _ in range(int(seconds)):
            self.advance(1)
            assert self.replica(self.leader).core.term == self.term
            assert all(hold.held() for hold in self.holds)
            problems = list(member_problems("g", self.facts(self.leader)))
            assert {one.kind for one in problems} <= {"member behind"}, problems
            texts += [one.text for one in problems]
            if condition():
                return texts
        pytest.fail(f"not finished after {seconds:.0f} s of virtual time")


@contextmanager
def started(members=3):
    with coord.testing.Group(members=members, virtual=True) as group:
        yield Site(group)


def seconds_for(size, link):
    return 15 + 2.5 * size / (link[0] * 125_000)


@pytest.mark.parametrize("link", LINKS, ids=str)
@pytest.mark.parametrize(
    ("count", "size"), [(40, LARGEST), (300, 8_000), (530, LARGEST)], ids=["log", "small", "snapshot"]
)
def test_a_member_catches_up_without_duplicates(link, count, size):
    with started() as site:
        late = site.followers[1]
        site.group.kill(late)
        for _ in range(count // 10):
            site.write(site.leader, 10, size, keys=10)
            site.group.run(0.05)
        site.advance(15)
        core = site.replica(site.leader).core
        needs_snapshot = core.log.base > 0
        assert needs_snapshot == (count > 500)
        necessary = core.snapshot.size + core.log.bytes_after(core.snapshot.index) if needs_snapshot else count * size

        site.limit([late], link)
        site.group.restart(late)
        site.signal(UP, *"abc")
        goal = core.commit
        texts = site.watch_until(lambda: site.replica(late).core.commit >= goal, seconds_for(necessary, link))
        assert sum(site.network.bytes_sent[name, late] for name in "abc") < 1.5 * necessary
        if link[0] == 1:
            assert ("% of a snapshot" if needs_snapshot else "left to receive") in " ".join(texts)


@pytest.mark.parametrize("link", LINKS, ids=str)
@pytest.mark.parametrize("size", slow_after(1, [LARGEST, 4_000]))
@pytest.mark.parametrize("writer", ["leader", "follower"])
@pytest.mark.parametrize("slow_hosts", ["writer", "all"])
def test_a_burst_waits_for_the_link(link, size, writer, slow_hosts):
    total = 2_000_000
    with started() as site:
        name = site.leader if writer == "leader" else site.followers[0]
        site.limit([name] if slow_hosts == "writer" else "abc", link)
        writes = site.write(name, total // size, size)
        site.watch_until(lambda: all(write.done() for write in writes), seconds_for(2 * total, link))
        assert all(write.result() for write in writes)
        assert max(site.network.bytes_sent.values()) < 1.5 * total


def test_a_member_that_falls_behind_notices_it_early_and_shows_progress():
    with started() as site:
        late = site.followers[1]
        site.limit([late], [2, 0.002])
        assert site.replica(late).status.can_confirm_reads()
        site.write(site.leader, 100, 50_000)
        site.advance(3)
        # Otherwise `/elected` would keep waiting for this member instead of asking the others.
        assert not site.replica(late).status.can_confirm_reads()
        goal = site.replica(site.leader).core.commit
        texts = site.watch_until(lambda: site.replica(late).core.commit >= goal, 60)
        reached = [int(index) for index in re.findall(r"reached entry (\d+)", " ".join(texts))]
        assert reached == sorted(reached) and len(set(reached)) > 1


def test_a_slow_disk_is_not_mistaken_for_a_slow_link():
    with started() as site:
        simulation = site.group._runtime.simulation
        writes = []
        for _ in range(10):
            # Each follower completes one sync per second.
            for name in site.followers:
                simulation.stall(name, 0.999)
            for _ in range(20):
                writes.append(site.group[site.leader].config.put_async("key", bytes(10_000), timeout=4))
                site.group.run(0.05)
        assert all(write.result() for write in writes)


@pytest.mark.slow
@pytest.mark.parametrize("link", [[1, 0.3], [2, 0.3], [4, 0.002]], ids=str)
@pytest.mark.parametrize("size", [LARGEST, 4_000])
@pytest.mark.parametrize("writer", ["leader", "follower", "all"])
def test_a_burst_among_five_members(link, size, writer):
    total = 1_000_000
    with started(5) as site:
        site.limit(site.group.names, link)
        names = {"leader": [site.leader], "follower": site.followers[:1], "all": site.group.names}[writer]
        writes = [write for name in names for write in site.write(name, total // size // len(names), size)]
        site.watch_until(lambda: all(write.done() for write in writes), seconds_for(4 * total, link))
        assert all(write.result() for write in writes)
        assert max(site.network.bytes_sent.values()) < 1.5 * total
