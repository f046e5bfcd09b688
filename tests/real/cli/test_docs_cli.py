"""Every command has an example in the manual. The output and JSON keys in docs/reference/cli.md are the real ones."""

import json
import os
import re
import shlex
import signal
import sys
import tempfile
from functools import partial
from pathlib import Path

import pytest

from coord._entry_points.node import Node
from coord.cli.commands import build_parser
from coord.cli.completion import places
from real.cli.examples import PAGE, examples, matches_page
from support.command_line import StartNode, environment, in_parallel, parsed, run
from support.fork_server import ForkedProcess
from support.pages import PAGES, blocks, read
from support.ports import free_port
from support.waiting import MAX_WAIT, until

#: The member with `LEADS` wins the election. The timeouts are so long that no other member campaigns on a busy machine.
LEADS = "priority=1 heartbeat=0.3 election_timeout=[10.0,15.0] session_ttl=200.0 disk_stall_timeout=300.0"
FOLLOWS = "heartbeat=0.3 election_timeout=[60.0,90.0] session_ttl=200.0 disk_stall_timeout=300.0"


@pytest.fixture
def page(workdir: Path, start_node: StartNode, monkeypatch: pytest.MonkeyPatch) -> str:
    """Start the members as the page describes, but on free ports. Return the page's text with those ports."""
    text = PAGE
    for port in ("7400", "7401", "7402"):
        text = text.replace(f":{port}", f":{free_port()}")
    script = workdir / "bin" / "coord"
    script.parent.mkdir()
    script.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m coord.cli "$@"\n')
    script.chmod(0o755)
    monkeypatch.setenv("PATH", f"{script.parent}:{os.environ['PATH']}")
    monkeypatch.setenv("COLUMNS", "120")
    monkeypatch.chdir(workdir)
    setting, *starts = blocks(text, "sh")[0].splitlines()
    peers = setting.removeprefix("export COORD_PEERS=")

    def start(line: str, options: str) -> None:
        coord, node, *arguments, background = shlex.split(line)
        assert (coord, node, background) == ("coord", "node", "&")
        start_node(*arguments, cwd=str(workdir), COORD_PEERS=peers, COORD_OPTIONS=options, COORD_EXPECT="2")

    first, second, third = starts
    assert "--name a " in first
    in_parallel(partial(start, first, LEADS), partial(start, second, FOLLOWS))
    # With COORD_EXPECT, two members elect a leader. The third then joins as a follower.
    until(lambda: run("leader", "-d", "b").stdout == "a\n", "a leads")
    start(third, FOLLOWS)

    def complete() -> bool:
        known = [run("leader", "-d", name) for name in "abc"]
        return all(done.stdout == "a\n" for done in known) and all(
            member["alive"] and member["match_index"] for member in parsed("status", "-d", "a")["members"]
        )

    until(complete, "all follow a")
    until(lambda: not parsed("status", "-d", "a")["problems"], "all members are healthy")
    return text


def printed(command: str) -> str:
    """Run a documented command, and return its stdout and stderr."""
    _, *arguments = shlex.split(command)
    if "--" not in arguments:
        done = run(*arguments)
        return done.stdout + done.stderr
    # The program that the command runs writes to the same file descriptors, so this needs a subprocess.
    with open(os.devnull) as nothing, tempfile.TemporaryFile("a+") as file:
        streams = {"stdin": nothing, "stdout": file, "stderr": file}
        process = ForkedProcess(
            "-m", "coord.cli", *arguments, env=environment(), preload="coord.cli.commands", **streams
        )
        try:
            process.wait(MAX_WAIT)
        finally:
            process.send_signal(signal.SIGKILL)
        file.seek(0)
        return file.read()


@pytest.mark.slow
def test_every_example_prints_the_documented_output(page: str) -> None:
    for command, _ in examples(page):
        seen = printed(command)
        assert matches_page(command, seen, page), f"{command}\n{seen}"


def test_every_command_has_an_example() -> None:
    commands = {place.removesuffix(" -") for place, _ in places(build_parser()) if place.endswith(" -")}
    groups = {command.split()[0] for command in commands if " " in command}
    shown = "".join(re.findall(r"(?s)```(?:sh|console)\n.*?```", "".join(map(read, PAGES))))
    assert not {name for name in commands - groups if f"coord {name}" not in shown}


def test_the_examples_without_output_have_valid_arguments() -> None:
    """Only the examples with output are run, so nothing else would notice a renamed flag in the others."""
    commands = re.findall(r"(?m)^coord ([^&|>\n]+)", "".join(blocks(PAGE, "sh")))
    assert commands
    parser = build_parser()
    for command in commands:
        parser.parse_args(shlex.split(command.partition(" -- ")[0], comments=True))


def names(text: str) -> list[str]:
    return re.findall("`([^`]+)`", re.sub(r"\([^)]*\)", "", text))


def test_json_output_has_the_documented_keys(workdir: Path) -> None:
    rows = re.findall(r"^\| `coord ([^`]+)` \| [^|]+ \| (.+) \|$", PAGE, re.MULTILINE)
    assert len(rows) == 19
    at, address = ("-d", str(workdir / "a")), f"tcp://127.0.0.1:{free_port()}"
    with (
        Node("a", bind=address, peers={"a": address}, data_dir=workdir / "a", registry=None) as node,
        node.lock("held"),
        node.election("led").lead(),
    ):
        node.once("report", key="2026-12-20")(lambda: None)()
        node.config["coord/shards/mail/plan"] = {"layout": 4, "excess": 0}
        for command, keys in rows:
            value = json.loads(run(*shlex.split(command), *at, "-o", "json").stdout.splitlines()[0])
            first = value[0] if isinstance(value, list) else value
            whole, _, each = keys.partition("each with")
            assert first.keys() == set(names(whole)), command
            if each:
                assert first[names(whole)[-1]][0].keys() == set(names(each)), command
