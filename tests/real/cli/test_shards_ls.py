"""`coord shards ls` on a running member, through a client with few permissions, and on a stopped member."""

import threading

import coord
from coord._consensus.security.keys import generate
from support.command_line import error_line, output, parsed, run
from support.ports import free_addresses
from support.waiting import MAX_WAIT, until


def test_it_lists_sets_and_items_while_an_item_moves(workdir):
    at, may_return, tokens = ("-d", str(workdir / "d")), threading.Event(), {}

    def work(shard):
        tokens[shard.item] = shard.token
        shard.stopping.wait()
        may_return.wait(MAX_WAIT)

    def open_as(name):
        return coord.open(data_dir=workdir / "d", process=name, registry=None, mode="thread")

    with open_as("a") as a, open_as("b") as b:
        try:
            assert parsed("shards", "ls", *at) == []
            a.config["tenants/x\x1b"] = a.config["coord/shards/foreign/plan"] = "text"
            a.shards("mail", count=2).on_assigned(work)
            a.shards("mail-2", prefix="tenants/").on_assigned(work)
            until(lambda: len(tokens) == 3, "a owns all items")
            b.shards("mail", count=2).on_assigned(work)
            until(lambda: parsed("shards", "ls", *at)[0]["moving"], "an item is to move")
            assert output("shards", "ls", *at).splitlines() == [
                "NAME    PREFIX    ITEMS  UNOWNED  MOVING  OWNERS",
                "mail    -             2        0       1  a (2), b (0)",
                "mail-2  tenants/      1        0       0  a (1)",
            ]
            items = parsed("shards", "ls", "mail", *at)
            assert [(one["item"], one["owner"], one["token"]) for one in items] == [(n, "a", tokens[n]) for n in (0, 1)]
            assert sorted(line[-1] for line in output("shards", "ls", "mail", *at).splitlines()[1:]) == ["-", "b"]
            assert output("shards", "ls", "mail-2", *at).splitlines()[1].split()[:2] == ["tenants/x\\x1b", "a"]
            for name in ("mai", "foreign", "mail/workers", ""):
                assert "There is no shard set" in error_line(1, "shards", "ls", name, *at)
        finally:
            may_return.set()
        until(lambda: parsed("shards", "ls", *at)[0]["owners"] == {"a": 1, "b": 1}, "the item has moved")

    stopped = run("shards", "ls", *at)
    assert "is not reachable" in stopped.stderr
    assert [line.split()[:3] for line in stopped.stdout.splitlines()[1:]] == [
        ["mail", "-", "2"],
        ["mail-2", "tenants/", "1"],
    ]


def test_the_documented_permissions_are_enough(workdir):
    address, allowed = next(free_addresses()), workdir / "allowed"
    member, client = (generate(str(workdir / name)) for name in ("member.key", "client.key"))
    allowed.write_text(f"member a {member}\nclient * {client} read=coord/shards/ read=shard: read=tenants/\n")
    allowed.chmod(0o644)
    keys = coord.Keys.load(workdir / "member.key", allowed)
    at = "--endpoints", address, "--key", str(workdir / "client.key"), "--allowed", str(allowed)
    with coord.Node("a", bind=address, peers={"a": address}, data_dir=workdir / "d", keys=keys, registry=None) as node:
        node.config["tenants/1"] = True
        shards = node.shards("sync", prefix="tenants/")
        shards.on_assigned(lambda shard: shard.stopping.wait())
        until(lambda: shards.owners() == {"tenants/1": "a"}, "the item has an owner")
        expected = {"name": "sync", "prefix": "tenants/", "items": 1, "unowned": 0, "moving": 0, "owners": {"a": 1}}
        assert parsed("shards", "ls", *at) == [expected]
