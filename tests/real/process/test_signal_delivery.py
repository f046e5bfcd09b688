"""The kernel may deliver a signal to any thread. The handler must run even while the main thread waits in coord."""

import tempfile

import pytest

from support.fork_server import run_forked

PROGRAM = """
import os, signal, sys, threading, coord
signal.signal(signal.SIGTERM, lambda *_: os._exit(7))
here = coord.Node("a", registry=None, options=coord.Options(default_timeout=3600)).start()
peers = {name: sys.argv[1] + name for name in "bc"}
other = coord.Node("b", bind=peers["b"], peers=peers, data_dir=None, registry=None)
hold, leader = here.lock("l").acquire(), here.election("e")
leading = leader.lead()
leading.__enter__()
here.barrier("b").create()
signal_soon = threading.Timer(0.5, signal.raise_signal, [signal.SIGTERM]).start
"""
WAITS = {
    "lock": 'here.lock("l").acquire()',
    "election": 'here.election("e").run(print)',
    "watch": 'next(here.config.watch("k"))',
    "observation": "list(leader.observe())",
    "barrier": 'here.barrier("b").wait(-1)',
    "double barrier": 'here.double_barrier("d", 2).enter(-1)',
    "event": "hold.lost.wait()",
    "write": 'other.start().config.put("k", 1, timeout=3600)',
    "future": 'other.start().config.put_async("k", 1, timeout=3600).result()',
    "start": 'coord.connect(sys.argv[1] + "c", timeout=3600)',
}


@pytest.mark.parametrize("name", WAITS)
def test_the_handler_runs_during_a_wait(name):
    with tempfile.TemporaryDirectory(prefix="coord") as directory:
        done = run_forked("-c", f"{PROGRAM}signal_soon()\n{WAITS[name]}", f"ipc://{directory}/")
    assert done.returncode == 7, done.stderr
