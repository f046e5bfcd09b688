"""A command that is still starting obeys signals and its `--timeout`."""

import signal
import socket

import pytest

from support.command_line import Process, error_line, output
from support.fork_server import ForkedProcess
from support.waiting import MAX_WAIT


@pytest.mark.parametrize("arguments", [("lock", "run", "job"), ("once", "run", "job", "today")], ids=" ".join)
def test_sigterm_ends_a_command_that_is_connecting(arguments):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(MAX_WAIT)
        command = Process(*arguments, "--endpoints", f"tcp://127.0.0.1:{silent.getsockname()[1]}", "--", "true")
        with silent.accept()[0]:
            assert (command.end(), command.errors) == (128 + signal.SIGTERM, "")


WAITS_FOR_DNS = """
import sys, time
from coord.cli.main import main
from coord._backends import member
member.locate = lambda config, timeout: (print("waiting", flush=True), time.sleep(3600))
sys.exit(main(["node", "--data-dir", sys.argv[1]]))
"""


def test_sigterm_ends_a_node_that_is_waiting_for_its_address(workdir):
    node = ForkedProcess("-c", WAITS_FOR_DNS, workdir / "data", text=True, preload="coord.cli.commands")
    with node.stdin, node.stdout, node.stderr:
        assert node.stdout.readline() == "waiting\n"
        node.send_signal(signal.SIGTERM)
        assert (node.wait(), node.stderr.read()) == (0, "")


def test_the_timeout_limits_the_search_for_a_member(workdir):
    assert "within 2.5 s" in error_line(3, "get", "k", "--timeout", "2.5", "--endpoints", f"ipc://{workdir}/absent")


def test_a_timeout_may_be_longer_than_an_hour(workdir, start_node):
    at = ("-d", str(workdir / "data"), "--timeout", "999999999")
    start_node(*at[:2])
    output("put", "k", "v", *at)
    assert output("get", "k", "--linearizable", *at) == "v\n"
    output("delete", "k", *at)
    output("snapshot", "save", str(workdir / "backup"), *at)
