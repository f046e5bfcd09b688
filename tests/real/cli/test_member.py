"""`coord member`: a group that grows, loses a disk and shrinks, by commands alone."""

import shutil
from pathlib import Path
from typing import Any

from support.command_line import STEADY, StartNode, error_line, output, parsed
from support.waiting import until


class Hosts:
    """Nodes by name, with their sockets and data in one directory."""

    def __init__(self, workdir: Path, start_node: StartNode) -> None:
        self.workdir = workdir
        self._start_node = start_node
        self.nodes: dict[str, Any] = {}

    def address(self, name: str) -> str:
        return f"ipc://{self.workdir}/{name}.sock"

    def start(self, name: str, peers: str, *more: str) -> None:
        self.nodes[name] = self._start_node(
            *("--name", name, "--bind", self.address(name), "-d", str(self.workdir / name), *more),
            COORD_PEERS=",".join(f"{peer}={self.address(peer)}" for peer in peers),
            COORD_OPTIONS=STEADY,
        )

    def at(self, name: str) -> list[str]:
        return ["-d", str(self.workdir / name)]

    def wait_for_voters(self, asked: str, names: str) -> None:
        def voters() -> list[str]:
            return [member["name"] for member in parsed("members", *self.at(asked)) if member["voter"]]

        until(lambda: voters() == list(names), f"the voters are {names}")


def test_a_group_grows_loses_a_disk_and_shrinks(workdir: Path, start_node: StartNode) -> None:
    hosts = Hosts(workdir, start_node)
    hosts.start("a", "a")
    output("put", "k", "v", *hosts.at("a"))
    for name in "bc":
        assert output("member", "add", name, hosts.address(name), *hosts.at("a")) == f"add {name}: done\n"
        hosts.start(name, "abc", "--join")
    hosts.wait_for_voters("a", "abc")
    assert output("get", "k", "--linearizable", *hosts.at("c")) == "v\n"

    said = error_line(1, "member", "add", "b", hosts.address("b"), *hosts.at("c"))
    assert "'b' is already a member" in said
    assert "'x' is not a member" in error_line(1, "member", "remove", "x", *hosts.at("a"))

    hosts.nodes["c"].end()
    assert "no answer from c" in error_line(1, "member", "remove", "b", "--timeout", "30", *hosts.at("a"))
    shutil.rmtree(workdir / "c")
    said = output("member", "replace", "c", hosts.address("c"), *hosts.at("b"))
    assert said.startswith("replace c: done\nNext, start c with an empty data directory and COORD_JOIN=1")
    hosts.start("c", "abc", "--join")
    hosts.wait_for_voters("b", "abc")
    assert output("get", "k", "--linearizable", *hosts.at("c")) == "v\n"

    added = parsed("member", "add", "d", hosts.address("d"), "--learner", *hosts.at("c"))
    assert added == {"change": "add", "name": "d"}
    hosts.start("d", "abcd", "--join")
    assert output("get", "k", "--linearizable", *hosts.at("d")) == "v\n"
    output("member", "promote", "d", *hosts.at("d"))
    hosts.wait_for_voters("d", "abcd")
    output("member", "remove", "d", *hosts.at("a"))
    hosts.wait_for_voters("a", "abc")
