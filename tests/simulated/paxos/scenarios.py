"""Schedules that chance finds seldom. Each ends with the judge, and has a mistake that it catches."""

from __future__ import annotations

from coord.paxos.messages import ACCEPT, ACCEPTED, DROP, FORWARD
from coord.paxos.operations import COLLECT, GET, INCREMENT, SET
from paxos.checker import demand
from paxos.harness import Lab
from paxos.schedules import Worker


def change(lab, voters, among):
    lab.towards(voters)
    lab.rescanned(among[0])
    lab.settle(among)
    assert lab.rescanned(among[0])
    lab.towards(voters, rescanned=True)
    lab.tell(among)


def a_proposer_restarts():
    lab = Lab("abc", "f")
    for value, among in ((1, "fab"), (2, "fbc")):
        lab.call("f", SET, value)
        lab.run(among, but=[ACCEPT])
        lab.members["f"].start()
    lab.judge()


def an_acceptor_loses_power_after_its_promise():
    lab = Lab("abc", "fg")
    lab.call("f", SET, 1, 0)
    lab.run("fab", but=[ACCEPT])
    lab.members["b"].slow = True
    lab.members["g"].paxos.context.see(50)
    lab.call("g", SET, 2, 0)
    lab.run("gbc", but=[ACCEPT])
    lab.members["b"].slow = False
    lab.members["b"].start()
    lab.run("fab")
    lab.judge()


def an_accept_comes_without_its_prepare():
    lab = Lab("abc", "fg")
    lab.call("f", SET, 1, 0)
    lab.run("fac", but=[ACCEPT])
    late = lab.take()
    lab.call("g", SET, 2, 0)
    lab.run("gab", but=[ACCEPT])
    lab.frames = [frame for frame in lab.frames if ACCEPT in frame.kinds and frame.target != "a"]
    lab.run("gbc")
    lab.frames = late
    lab.run("fc", but=[ACCEPTED])
    lab.do("ac", GET)
    lab.judge()


def an_acceptor_misses_a_delete():
    lab = Lab()
    lab.do("abc", SET, 1)
    lab.do("ab", SET)
    lab.do("ab", COLLECT)
    lab.do("cb", GET)
    lab.judge()


def an_old_accept_comes_after_the_drop():
    lab = Lab("abc", "f")
    lab.call("f", SET, 1)
    lab.run(but=[ACCEPT])
    again = list(lab.frames)
    lab.run()
    lab.do("abc", SET)
    lab.do("abc", COLLECT)
    lab.frames = again
    lab.judge()


def a_promise_is_older_than_the_drop():
    lab = Lab("abc", "fgh")
    lab.call("h", COLLECT)
    lab.run(but=[DROP])
    drops = lab.take()
    lab.members["g"].paxos.context.see(50)
    lab.call("g", SET, 1, 0)
    lab.run(but=[ACCEPT])
    accepts, lab.frames = lab.take(), drops
    lab.run()
    lab.do("fabc", SET, 2, 0)
    lab.frames = accepts
    lab.judge()


def a_write_is_repeated_after_the_drop(reborn=False):
    lab = Lab("abc", "f")
    lab.call("f", INCREMENT, None, 1)
    lab.run(but=[ACCEPTED])
    lab.take()
    lab.do("abc", SET)
    lab.do("abc", COLLECT)
    if reborn:
        lab.do("abc", SET, 10)
        lab.members["a"].start()
    lab.judge()


def a_write_is_repeated_in_the_next_life():
    a_write_is_repeated_after_the_drop(reborn=True)


def a_forward_comes_again_after_the_drop():
    lab = Lab("abc", "f")
    lab.do("abc", SET, 10)
    lab.call("f", INCREMENT, None, 1)
    lab.run(but=[FORWARD])
    again = list(lab.frames)
    assert again
    lab.run()
    lab.do("abc", SET)
    lab.do("abc", COLLECT)
    lab.frames = again
    lab.judge()


def a_key_is_made_behind_the_scan():
    lab = Lab("abc", "fg")
    lab.towards("f")
    lab.rescanned("f")
    lab.settle("fabc")
    lab.call("g", SET, 1)
    lab.run("gabc")
    lab.take()
    lab.towards("f", rescanned=lab.rescanned("f"))
    lab.judge()


def a_member_becomes_an_acceptor_again():
    lab = Lab()
    lab.do("abc", SET, 1)
    change(lab, "ab", "abc")
    lab.do("ab", SET)
    lab.do("ab", COLLECT)
    change(lab, "abc", "abc")
    lab.do("ca", GET)
    lab.judge()


def all_acceptors_change_after_a_drop():
    lab = Lab("abc", "f")
    for call in ((SET, 1), (SET,), (COLLECT,)):
        lab.do("abc", *call)
    change(lab, "f", "fabc")
    lab.do("f", SET, 2)
    lab.judge()


def acceptors_have_different_pages():
    lab = Lab("abc", "f")
    for number in range(260):
        lab.do("ab" if number % 5 else "ac", SET, number, key=f"{number:03}")
    change(lab, "f", "fbc")
    lab.take()
    lab.judge()


def a_site_loses_power_after_its_vote():
    lab = Lab(member=Worker)
    a, b, _ = lab.members.values()
    a.paxos.commits.begin("t", dict.fromkeys((1, 2, 3), b""), 2.0, lambda _: a.prepare("t", b""), bool)
    a.flush()
    b.slow = True
    lab.run()
    b.sync()
    b.flush()
    b.jobs.pop()()
    b.flush()
    lab.run()
    b.start()
    lab.heal()
    demand(len({one.branches["t"] == b"committed" for one in lab.members.values()}) == 1, "a mixed outcome")


STORIES = [story for name, story in list(globals().items()) if name.startswith("a") and name != "annotations"]
