"""Workers of earlier releases can still start their helper process after the package was upgraded in place."""

from __future__ import annotations

import subprocess
import sys
import tempfile

import msgpack
import pytest

import coord

#: Old workers pass these fields as keyword arguments to their own classes, so the names must match exactly.
STATUS = """name group cluster_id role term leader commit_index applied_index last_index first_index state_hash members
quorum_ok loop_lag started_at"""
MEMBER = "name address voter alive match_index lag last_contact incarnation"


@pytest.mark.parametrize(
    ("arguments", "knows_jobs"),
    [
        (["-m", "coord.cli.helper"], False),
        (["-c", "import sys; from coord.cli.helper import main; sys.exit(main())"], True),
    ],
    ids=["protocol 1", "protocol 2"],
)
def test_the_helper_serves_an_old_worker(arguments: list[str], knows_jobs: bool) -> None:
    command = [sys.executable, *arguments]
    with (
        tempfile.TemporaryDirectory(prefix="coord") as data,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as helper,
    ):
        assert helper.stdin is not None
        messages = (message for message in msgpack.Unpacker(helper.stdout) if message[0] != "log")
        assert next(messages) == ["loaded"]
        row = {"attach": f"ipc://{data}/attach.sock", "data_dir": data}
        helper.stdin.write(msgpack.packb(("start", (), 60.0, row)))
        assert next(messages) == ["ready"]
        with coord.connect(row["attach"], timeout=60.0) as client:
            client.config.put("k", 1, timeout=60.0)

        helper.stdin.write(msgpack.packb(("report",)))
        kind, status, counters = next(messages)
        assert (kind, set(status), set(status["members"][0])) == ("reported", set(STATUS.split()), set(MEMBER.split()))
        assert counters["entries_applied"] > 0 and ("jobs" in counters) == knows_jobs
        assert counters["turns"] > 0 and "figures" in counters

        helper.stdin.write(msgpack.packb(("stop", 5.0)))
        assert helper.wait(60.0) == 0
