"""A restored group, whose tokens no longer end in the log index, serves a client of 0.4.0."""

import shutil
import subprocess
import sys
import tempfile

import pytest

import coord
from cli.harness import environment, output, parsed
from coord._consensus.wire.version import NEWEST
from support.ports import free_addresses
from support.releases import RELEASE_0_4
from support.waiting import MAX_WAIT, until

OPTIONS = coord.Options(wal_segment_bytes=64 << 10, session_ttl=300.0, default_timeout=60.0)
#: Runs a job that publishes its token, and ends when the input does.
WORKER = """
import sys, coord
with coord.connect([sys.argv[1]], options=coord.Options(session_ttl=300, default_timeout=60)) as here:
    @here.once("report", key="k")
    def report(hold):
        here.config["token"] = hold.token
        sys.stdin.read()
    report()
"""


@pytest.mark.parametrize("release", [RELEASE_0_4], indirect=True)
def test_a_second_restore_has_higher_tokens_and_shows_the_running_job(release):
    address = next(free_addresses())

    def member(path):
        return coord.Node("a", bind=address, peers={"a": address}, data_dir=path, options=OPTIONS, registry=None)

    def restored(path):
        # A copy has no record of earlier restores, as on another machine.
        copy = shutil.copy(f"{root}/backup", f"{path}.backup")
        output("snapshot", "restore", copy, "-d", path, "--name", "a", "--peers", f"a={address}")
        return member(path)

    with tempfile.TemporaryDirectory(prefix="coord-", dir="/tmp") as root:
        with member(f"{root}/original") as node:
            until(lambda: node._caller.loop.engine.machine.protocol == NEWEST)
            output("snapshot", "save", f"{root}/backup", "-d", f"{root}/original")
        with restored(f"{root}/first") as node:
            for _ in range(10):
                with node.lock("x") as hold:
                    lost_token = hold.token
        command = [sys.executable, "-c", WORKER, address]
        with (
            restored(f"{root}/second") as node,
            subprocess.Popen(command, stdin=-1, env=environment(PYTHONPATH=str(release)), cwd="/") as worker,
        ):
            assert until(lambda: node.config.get("token")) > lost_token
            for target in (["-d", f"{root}/second"], ["--endpoints", address]):
                assert [(row["key"], row["state"]) for row in parsed("once", "ls", *target)] == [("k", "running")]
            worker.stdin.close()
            assert worker.wait(MAX_WAIT) == 0
