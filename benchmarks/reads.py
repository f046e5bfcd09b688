"""Compare a worker's read of one flag, with default settings, with a GET from Redis on loopback.

Redis's client-side cache, which is opt-in, is not used.
"""

import argparse
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial

import redis

import coord
from benchmarks.calls import READ_PAUSES, durations, median_durations
from benchmarks.processes import Ports, temporary_directory
from benchmarks.systems import Terms
from benchmarks.systems.redis import RedisWithoutSyncs

_KEY = "flags/checkout"
#: Another worker, which runs the member. For each line of input, it holds the GIL for a second.
_MEMBER = """
import coord, ctypes, sys
with coord.from_env(data_dir=sys.argv[1]):
    print(flush=True)
    for line in sys.stdin:
        ctypes.PyDLL(None).sleep(1)
"""


def _compare(ours: Callable[[], object], theirs: Callable[[], object], rounds: int, seconds: float) -> None:
    print("| | coord | Redis | ratio |\n|---|---:|---:|---:|")
    for name, pause in READ_PAUSES.items():
        local, remote = (1e6 * median for median in median_durations([ours, theirs], rounds, seconds, pause))
        print(f"| {name} | {local:.1f} µs | {remote:.0f} µs | {remote / local:.1f}x |")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.reads", description=__doc__)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--seconds", type=float, default=0.5, help="the duration of each measurement")
    arguments = parser.parse_args()
    if arguments.rounds < 1 or not arguments.seconds > 0:
        parser.error("--rounds and --seconds must be positive")
    if missing := RedisWithoutSyncs.missing():
        parser.error(f"Redis is not installed. Run: {missing}")
    with temporary_directory() as directory, ExitStack() as stack:
        server = RedisWithoutSyncs(directory, Ports(), Terms())
        stack.callback(server.stop)
        server.start()
        client = stack.enter_context(redis.Redis.from_url(f"redis://{server.addresses[server.leader()]}"))
        client.set(_KEY, 1)
        command = [sys.executable, "-c", _MEMBER, str(directory / "coord")]
        member = stack.enter_context(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        )
        assert member.stdout is not None and member.stdout.readline()
        here = stack.enter_context(coord.from_env(data_dir=directory / "coord"))
        here.config[_KEY] = True
        read = partial(here.config.get, _KEY)
        _compare(read, partial(client.get, _KEY), arguments.rounds, arguments.seconds)
        print(file=member.stdin, flush=True)
        longest = max(durations(read, 1.0, 0.002))
        print(f"| longest read while the member's worker holds the GIL for 1 s | {1000 * longest:.2f} ms | | |")


if __name__ == "__main__":
    main()
