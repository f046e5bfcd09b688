"""Registers through clients and commands, and while members are added, replaced and removed under load."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from prometheus_client import CollectorRegistry

import coord
import coord.aio
from coord._consensus.paxos.operations import INCREMENT, SET
from coord._member.clients import register_calls
from support.command_line import error_line, output, parsed
from support.ports import free_addresses
from support.waiting import until

OPTIONS = coord.Options(default_timeout=60.0)


def test_registers_survive_the_replacement_of_all_initial_members(tmp_path):
    addresses, nodes, over = free_addresses(), {}, threading.Event()
    peers = {name: next(addresses) for name in "abc"}

    def start(name, address, **more):
        known = {**peers, name: address}
        settings = {"data_dir": tmp_path / address[-5:], "options": OPTIONS, "registry": None, **more}
        nodes[name] = stack.enter_context(coord.Node(name, bind=address, peers=known, **settings))

    def join(name, change):
        change(name, address := next(addresses))
        start(name, address, join=True)
        until(lambda: any(one.name == name and one.voter for one in nodes[name].cluster.members()), f"{name} to vote")

    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        for name, address in peers.items():
            start(name, address)
        names = [f"{number:03}" for number in range(350)]
        list(pool.map(lambda name: nodes["a"].register(name).set(name), names))
        join("d", nodes["a"].cluster.add)
        counting = pool.submit(lambda: [nodes["d"].register("~").increment() for _ in iter(over.is_set, True)])
        try:
            nodes["b"].stop()
            join("b", nodes["d"].cluster.replace)
            for name in "acb":
                nodes["d"].cluster.remove(name)
        finally:
            over.set()
        assert counting.result() == list(range(1, nodes["d"].register("~").get() + 1)), "an increment was lost"
        assert [nodes["d"].register(name).get() for name in names] == names, "a register was lost"
        assert nodes["d"].registers() == [*names, "~"]


def test_a_ttl_is_refused_by_a_member_that_does_not_know_it(monkeypatch):
    monkeypatch.setattr(register_calls, "WRITES", (SET, INCREMENT))
    address = next(free_addresses())
    with (
        coord.Node("a", bind=address, options=OPTIONS, registry=None),
        coord.connect(address, options=OPTIONS) as client,
    ):
        assert client.decided("job") is None
        # OutcomeUnknown: the deadline may pass while a refusal is in flight.
        with pytest.raises((coord.Unavailable, coord.OutcomeUnknown)):
            client.decide("job", 1, ttl=60, timeout=0.3)
        assert client.decided("job") is None


def test_a_client_whose_answer_is_lost(tmp_path, monkeypatch):
    with coord.open(data_dir=tmp_path, options=OPTIONS, registry=None) as here:
        assert here.register("n").increment() == 1
        with monkeypatch.context() as patch:
            patch.setattr(here._caller.loop.engine.queries, "answered", lambda *answer: None)
            with pytest.raises(coord.RegisterUnknown) as caught:
                here.register("n").increment(timeout=2.0)
        assert caught.value.resolve() == here.register("n").get() == 2


def test_a_listing_does_not_mark_the_group_as_a_user_of_registers(tmp_path):
    addresses = free_addresses()
    peers = {name: next(addresses) for name in "abc"}
    with ExitStack() as stack:
        nodes = [
            stack.enter_context(
                coord.Node(name, bind=address, peers=peers, data_dir=tmp_path / name, options=OPTIONS, registry=None)
            )
            for name, address in peers.items()
        ]
        client = stack.enter_context(coord.connect(list(peers.values()), options=OPTIONS, timeout=60))
        for reader in (*nodes, client):
            assert reader.registers() == reader.registers(decisions=True) == []
        assert [node._caller.loop.engine.registers.paxos for node in nodes] == [None] * 3
        nodes[0].register("n").set(1)
        assert [reader.registers() for reader in (*nodes, client)] == [["n"]] * 4


def test_a_group_whose_registers_were_only_read_can_be_saved(tmp_path):
    save = "snapshot", "save", str(tmp_path / "saved"), "-d", str(tmp_path / "d")
    with coord.Node(data_dir=tmp_path / "d", options=OPTIONS, registry=None) as node:
        assert node.register("n").get() is node.decided("job") is None
        output(*save)
        output(*save, "--local")
    output(*save)
    with coord.Node(data_dir=tmp_path / "d", options=OPTIONS, registry=None) as node:
        node.decide("job", 1)
        node.forget("job")
        # Otherwise the backups of an application with short-lived decisions would fail only sometimes.
        assert "--without-registers" in error_line(1, *save)
    assert "--without-registers" in error_line(1, *save)


def test_commands_backups_and_recovery(tmp_path):
    registry, at, file = CollectorRegistry(), ("-d", str(tmp_path / "d")), str(tmp_path / "saved")
    with coord.Node(data_dir=at[1], registry=registry) as node:
        assert output("register", "set", "n", "7", "--json", *at) == "1\n"
        assert "version 1" in error_line(1, "register", "set", "n", "x", "--if-version", "0", *at)
        assert "has the type int" in error_line(2, "register", "set", "n", "8", *at)
        assert parsed("register", "get", "n", *at) == {"name": "n", "value": 7, "version": 1}
        node.decide("job", "mine")
        assert (output("register", "ls", *at), output("register", "ls", "--decisions", *at)) == ("n\n", "job\n")
        node.decide("mistake", 1)
        assert parsed("register", "forget", "mistake", *at) == {"name": "mistake", "forgotten": True}
        assert "Decision 'mistake' does not exist" in error_line(1, "register", "forget", "mistake", *at)
        assert registry.get_sample_value("coord_registers", {"group": "coord", "node": "node"}) == 2
        assert "--without-registers" in error_line(1, "snapshot", "save", file, *at)
    assert "--without-registers" in error_line(1, "snapshot", "save", file, *at)
    output("snapshot", "save", file, "--without-registers", *at)
    assert "registers and decisions are kept" in output("recover", "--force-new-cluster", "--yes-i-know", "coord", *at)
    with coord.Node(data_dir=at[1], registry=None) as node:
        assert (node.register("n").increment(), node.decided("job")) == (8, "mine")
    address = next(free_addresses())
    output("snapshot", "restore", file, "-d", str(tmp_path / "new"), "--name", "a", "--peers", f"a={address}")
    with coord.Node("a", bind=address, peers={"a": address}, data_dir=tmp_path / "new", registry=None) as node:
        assert node.register("n").increment() == 1
