"""Local reads of real workers, while their member is killed, frozen, replaced or rolled back."""

import json
import math
import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

import coord
from coord._consensus.storage.holder import holder_of
from coord._features.calls.caller import caller_of
from coord.testing.history import GET, History
from support.checkers.revisions import check_revisions
from support.pausing import pause
from support.ports import free_addresses
from support.releases import PREVIOUS, unpack
from support.waiting import LONG_WAIT, MAX_WAIT, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has direct connections")

WORKER = Path(__file__).with_name("worker.py").read_text()
IDLE = """
import coord, json, os, sys
with coord.from_env(**json.loads(sys.argv[1])):
    print("ready", flush=True)
    if sys.stdin.readline() and not os.fork():
        print("forked", flush=True)
    sys.stdin.read()
"""


def start(stack, program, settings, directory, cwd=None):
    command = [sys.executable, "-c", program, json.dumps(settings), directory]
    worker = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=cwd or directory)
    stack.enter_context(worker)
    stack.callback(worker.kill)
    assert worker.stdout.readline() == "ready\n"
    return worker


def ask(worker, command):
    print(command, file=worker.stdin, flush=True)
    return worker.stdout.readline().strip()


def stop(worker):
    worker.stdin.close()
    assert worker.wait(LONG_WAIT) == 0


def remember(here, key):
    until(lambda: here.config.get(key, max_age=math.inf) and caller_of(here).view.local_reads.find(key), "a local read")


# On a busy machine, six rounds in one test exceed the time limit of a test.
@pytest.mark.slow
@pytest.mark.parametrize("rounds", [1, *(pytest.param(2, id=f"2-{run}") for run in "abc")])
def test_plain_reads_on_one_host_stay_linearizable(tmp_path, tmp_path_factory, rounds):
    previous = unpack(PREVIOUS, tmp_path_factory.getbasetemp())
    settings = {"data_dir": str(tmp_path / "data")}
    with ExitStack() as stack:
        workers = []

        def await_local_reads():
            while len(workers) < 3:
                workers.append(start(stack, WORKER, settings | {"mode": "thread"}, tmp_path))
            for worker in workers:
                until(lambda worker=worker: ask(worker, "state") == "local", "local reads")
            time.sleep(0.3)
            return next(worker for worker in workers if worker.pid == holder_of(settings["data_dir"]))

        for _ in range(rounds):
            member = await_local_reads()
            assert ask(member, "fork") == "forked"
            for frozen in workers:
                pause(frozen.pid)
                time.sleep(0.4)
                frozen.send_signal(signal.SIGCONT)
            for end in subprocess.Popen.kill, stop:
                workers.remove(member)
                end(member)
                member.wait()
                member = await_local_reads()
            # Only the old worker can take over, and it writes while the others still have their answers.
            old = start(stack, WORKER, settings, tmp_path, previous)
            workers.remove(member)
            for worker in workers:
                pause(worker.pid)
            member.kill()
            until(lambda old=old: holder_of(settings["data_dir"]) == old.pid, "the old release runs the member")
            time.sleep(1)
            for worker in workers:
                worker.send_signal(signal.SIGCONT)
            for worker in workers:
                until(lambda worker=worker: ask(worker, "state") == "local", "local reads from the old release")
            stop(old)
        await_local_reads()
        for worker in workers:
            stop(worker)
    operations = History.load(*tmp_path.glob("*.history")).operations
    assert sum(operation.kind == GET for operation in operations) > 100
    report = check_revisions(operations)
    assert report.ok, report


def test_a_forked_child_does_not_hide_the_death_of_the_member(tmp_path):
    settings = {"data_dir": str(tmp_path / "data")}
    with ExitStack() as stack:
        member = start(stack, IDLE, settings, tmp_path)
        here = stack.enter_context(coord.open(**settings, registry=None))
        here.config.put("flag", 1, timeout=MAX_WAIT)
        remember(here, "flag")
        connection = caller_of(here).view.local_reads._memory.connection
        assert ask(member, "fork") == "forked"
        member.kill()
        member.wait()
        assert connection.has_input()


def test_a_worker_reads_through_a_freeze_of_its_member_and_then_moves_to_another(tmp_path):
    peers = dict(zip("abc", free_addresses(), strict=False))
    hosts = [{"name": name, "data_dir": str(tmp_path / name), "bind": peers[name], "peers": peers} for name in peers]
    with ExitStack() as stack:
        members = [start(stack, IDLE, host, tmp_path) for host in hosts]
        here = stack.enter_context(coord.open(**hosts[0], registry=None))
        other = stack.enter_context(coord.open(**hosts[1], registry=None))
        here.config.put("flag", 1, timeout=MAX_WAIT)
        remember(here, "flag")
        pause(members[0].pid)
        assert here.config.get("flag", timeout=0, max_age=math.inf) == 1
        other.config.put("flag", 2, timeout=MAX_WAIT)
        written_at = time.monotonic()

        def has_new_value():
            elapsed = time.monotonic() - written_at
            age = here.config.age()
            value = here.config.get("flag", timeout=MAX_WAIT, max_age=math.inf)
            assert value == 2 or age >= elapsed
            return value == 2

        until(has_new_value, "the worker uses another member")
        os.kill(members[0].pid, signal.SIGCONT)
