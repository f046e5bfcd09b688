"""`patroni-coord member`, which keeps the group running while the Patronis are stopped."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from patroni_coord.cli import main

PROGRAMS = Path(sys.executable).parent


def test_patronictl_remove_works_while_all_patronis_are_stopped(group, tmp_path):
    group.settings["mode"] = "thread"
    patronis = group.bootstrap()
    assert patronis[0].initialize(sysid="old")
    commands = []
    try:
        for name in "ab":
            section = {"seeds": group.seeds, "bind": group.addresses[name], "data_dir": str(tmp_path / name)}
            section |= group.settings
            file = tmp_path / f"{name}.yml"
            file.write_text(yaml.safe_dump({"name": name, "scope": "orders", "retry_timeout": 60, "coord": section}))
            commands.append(subprocess.Popen([PROGRAMS / "patroni-coord", "member", file], stdout=subprocess.PIPE))
        assert all(command.stdout.readline().startswith(b"ok:") for command in commands)
        group.close()
        group.client("ctl", patronictl=True).get_cluster()  # waits for the election

        remove = [PROGRAMS / "patronictl", "-c", file, "remove", "orders"]
        subprocess.run(remove, input=b"orders\nYes I am aware\n", check=True)
        assert group.member("a").initialize(sysid="new")

        # The kernel may deliver a signal to any thread. Given a thread id, Linux prefers that thread.
        threads = {int(name) for name in os.listdir(f"/proc/{commands[0].pid}/task")} - {commands[0].pid}
        os.kill(min(threads), signal.SIGTERM)
        commands[1].terminate()
        assert [command.wait(60) for command in commands] == [0, 0]
    finally:
        for command in commands:
            command.kill()
            command.communicate()


@pytest.mark.parametrize(
    ("own", "words"),
    [
        ({}, "no member to run"),
        ({"bind": "127.0.0.1:1", "data_dir": "missing"}, "where Patroni has run"),
        ({"bind": "127.0.0.1:1", "data_dir": "."}, "as Patroni's user"),
    ],
)
def test_the_member_is_run_only_where_patroni_would_run_it(tmp_path, monkeypatch, capsys, own, words):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    Path("patroni.yml").write_text(yaml.safe_dump({"name": "a", "coord": {"seeds": ["127.0.0.1:1"], **own}}))
    assert main(["member", "patroni.yml"]) == 1
    assert words in capsys.readouterr().err
