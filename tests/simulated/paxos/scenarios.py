"""Scripted schedules that random search rarely finds. Each ends with a check, and catches at least one mutant."""

from coord._consensus.paxos.messages import ACCEPT, ACCEPTED, DROP, FORWARD
from coord._consensus.paxos.operations import COLLECT, GET, INCREMENT, SET
from simulated.paxos.checker import require
from simulated.paxos.harness import Cluster
from simulated.paxos.schedules import Worker


def change(cluster, voters, among):
    cluster.towards(voters)
    cluster.rescanned(among[0])
    cluster.settle(among)
    assert cluster.rescanned(among[0])
    cluster.towards(voters, rescanned=True)
    cluster.announce_roster(among)


def a_proposer_restarts():
    cluster = Cluster("abc", "f")
    for value, among in ((1, "fab"), (2, "fbc")):
        cluster.call("f", SET, value)
        cluster.run(among, but=[ACCEPT])
        cluster.members["f"].start()
    cluster.check_history()


def an_acceptor_loses_power_after_its_promise():
    cluster = Cluster("abc", "fg")
    cluster.call("f", SET, 1, 0)
    cluster.run("fab", but=[ACCEPT])
    cluster.members["b"].slow = True
    cluster.members["g"].paxos.context.see(50)
    cluster.call("g", SET, 2, 0)
    cluster.run("gbc", but=[ACCEPT])
    cluster.members["b"].slow = False
    cluster.members["b"].start()
    cluster.run("fab")
    cluster.check_history()


def an_accept_comes_without_its_prepare():
    cluster = Cluster("abc", "fg")
    cluster.call("f", SET, 1, 0)
    cluster.run("fac", but=[ACCEPT])
    late = cluster.take()
    cluster.call("g", SET, 2, 0)
    cluster.run("gab", but=[ACCEPT])
    cluster.frames = [frame for frame in cluster.frames if ACCEPT in frame.kinds and frame.target != "a"]
    cluster.run("gbc")
    cluster.frames = late
    cluster.run("fc", but=[ACCEPTED])
    cluster.do("ac", GET)
    cluster.check_history()


def an_acceptor_misses_a_delete():
    cluster = Cluster()
    cluster.do("abc", SET, 1)
    cluster.do("ab", SET)
    cluster.do("ab", COLLECT)
    cluster.do("cb", GET)
    cluster.check_history()


def an_old_accept_comes_after_the_drop():
    cluster = Cluster("abc", "f")
    cluster.call("f", SET, 1)
    cluster.run(but=[ACCEPT])
    again = list(cluster.frames)
    cluster.run()
    cluster.do("abc", SET)
    cluster.do("abc", COLLECT)
    cluster.frames = again
    cluster.check_history()


def a_promise_is_older_than_the_drop():
    cluster = Cluster("abc", "fgh")
    cluster.call("h", COLLECT)
    cluster.run(but=[DROP])
    drops = cluster.take()
    cluster.members["g"].paxos.context.see(50)
    cluster.call("g", SET, 1, 0)
    cluster.run(but=[ACCEPT])
    accepts, cluster.frames = cluster.take(), drops
    cluster.run()
    cluster.do("fabc", SET, 2, 0)
    cluster.frames = accepts
    cluster.check_history()


def a_write_is_repeated_after_the_drop(recreated=False):
    cluster = Cluster("abc", "f")
    cluster.call("f", INCREMENT, None, 1)
    cluster.run(but=[ACCEPTED])
    cluster.take()
    cluster.do("abc", SET)
    cluster.do("abc", COLLECT)
    if recreated:
        cluster.do("abc", SET, 10)
        cluster.members["a"].start()
    cluster.check_history()


def a_write_is_repeated_after_the_key_is_recreated():
    a_write_is_repeated_after_the_drop(recreated=True)


def a_forward_comes_again_after_the_drop():
    cluster = Cluster("abc", "f")
    cluster.do("abc", SET, 10)
    cluster.call("f", INCREMENT, None, 1)
    cluster.run(but=[FORWARD])
    again = list(cluster.frames)
    assert again
    cluster.run()
    cluster.do("abc", SET)
    cluster.do("abc", COLLECT)
    cluster.frames = again
    cluster.check_history()


def a_key_is_made_behind_the_scan():
    cluster = Cluster("abc", "fg")
    cluster.towards("f")
    cluster.rescanned("f")
    cluster.settle("fabc")
    cluster.call("g", SET, 1)
    cluster.run("gabc")
    cluster.take()
    cluster.towards("f", rescanned=cluster.rescanned("f"))
    cluster.check_history()


def a_member_becomes_an_acceptor_again():
    cluster = Cluster()
    cluster.do("abc", SET, 1)
    change(cluster, "ab", "abc")
    cluster.do("ab", SET)
    cluster.do("ab", COLLECT)
    change(cluster, "abc", "abc")
    cluster.do("ca", GET)
    cluster.check_history()


def all_acceptors_change_after_a_drop():
    cluster = Cluster("abc", "f")
    for call in ((SET, 1), (SET,), (COLLECT,)):
        cluster.do("abc", *call)
    change(cluster, "f", "fabc")
    cluster.do("f", SET, 2)
    cluster.check_history()


def acceptors_have_different_pages():
    cluster = Cluster("abc", "f")
    for number in range(260):
        cluster.do("ab" if number % 5 else "ac", SET, number, key=f"{number:03}")
    change(cluster, "f", "fbc")
    cluster.take()
    cluster.check_history()


def a_site_loses_power_after_its_vote():
    cluster = Cluster(member=Worker)
    a, b, _ = cluster.members.values()
    a.paxos.commits.begin("t", dict.fromkeys((1, 2, 3), b""), 2.0, lambda _: a.prepare("t", b""), bool)
    a.flush()
    b.slow = True
    cluster.run()
    b.sync()
    b.flush()
    b.jobs.pop()()
    b.flush()
    cluster.run()
    b.start()
    cluster.heal()
    require(len({one.branches["t"] == b"committed" for one in cluster.members.values()}) == 1, "a mixed outcome")


SCENARIOS = [scenario for name, scenario in list(globals().items()) if name.startswith("a") and name != "annotations"]
