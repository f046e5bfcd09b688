"""`coord delete --prefix` at the group's limits. `test_everyday.py` has its ordinary use on every deployment."""

from contextlib import ExitStack
from dataclasses import replace

import pytest

import coord
from coord._consensus.security.keys import generate
from real.cli.deployments import Group, Servers
from support.command_line import error_line, output
from support.node_group import STEADY
from support.ports import free_addresses
from support.waiting import until


@pytest.fixture
def create():
    with Servers() as servers, ExitStack() as stack:
        yield lambda deployment, **limits: Group(deployment, servers, stack, replace(STEADY, **limits))


def fill(here, keys):
    for future in [here.config.put_async(key, 1, ttl=600) for key in keys]:
        future.result()


@pytest.mark.parametrize("deployment", ["embedded", "postgresql"])
def test_the_remedy_for_a_full_map_makes_room(create, deployment):
    group = create(deployment, max_keys=150)
    fill(group.here, [f"cache/{number}" for number in range(150)])
    with pytest.raises(coord.QuotaExceeded):
        group.here.config["flag"] = True
    (problem,) = until(lambda: [one for one in group.here.health().problems() if one.kind == "writes"])
    assert "`coord delete --prefix PREFIX`" in problem.remedy
    assert "deleted 150 keys" in output("delete", "--prefix", "cache/", *group.flags)
    group.here.config["flag"] = True
    until(lambda: "writes" not in [one.kind for one in group.here.health().problems()])


def test_long_keys_are_split_by_the_size_of_a_transaction(create):
    group = create("client", max_value_bytes=1024, max_transaction_bytes=4096)
    fill(group.here, [f"cache/{number:ü>240}" for number in range(20)])
    assert "deleted 20 keys" in output("delete", "--prefix", "cache/", *group.flags)
    assert group.here.config.keys() == []


def test_a_failed_batch_reports_the_keys_that_are_gone(create, monkeypatch):
    group = create("embedded")
    fill(group.here, [f"cache/{number:03}" for number in range(130)])
    delete = coord.Transaction.delete

    def refuse_last(transaction, key):
        if key == "cache/129":
            raise coord.Unavailable("the key is busy")
        return delete(transaction, key)

    with monkeypatch.context() as broken:
        broken.setattr(coord.Transaction, "delete", refuse_last)
        assert "deleted 128 of 130 keys" in error_line(5, "delete", "--prefix", "cache/", *group.flags)
    assert "deleted 2 keys" in output("delete", "--prefix", "cache/", *group.flags)


def test_a_client_needs_permissions_only_for_the_prefix(tmp_path):
    allowed, address = tmp_path / "allowed", next(free_addresses())
    allowed.touch(0o600)
    client = f"client * {generate(tmp_path / 'client')} read=cache/ write=cache/ read=flags/"
    allowed.write_text(f"member a {generate(tmp_path / 'a')}\n{client}")
    member = {"bind": address, "peers": {"a": address}, "keys": coord.Keys.load(tmp_path / "a", allowed)}
    flags = "--endpoints", address, "--key", str(tmp_path / "client"), "--allowed", str(allowed)
    with coord.Node("a", **member, data_dir=None, options=STEADY, registry=None) as node:
        fill(node, ["cache/a", "flags/a", "secret/a"])
        assert "deleted 1 key" in output("delete", "--prefix", "cache/", *flags)
        for prefix in ("flags/", "secret/"):
            assert "permission" in error_line(1, "delete", "--prefix", prefix, *flags)
        assert node.config.keys() == ["flags/a", "secret/a"]
