"""Count the Python calls, loop iterations and messages of one operation, over all processes of a deployment.

Counts are stable on a noisy machine. The caller is a worker on a follower's host, and idle work is included.
"""

import argparse
import multiprocessing
import sys
import threading
import time
from collections import Counter
from multiprocessing.connection import Connection
from types import CodeType, FrameType
from typing import Any

import coord
from benchmarks.processes import Ports, temporary_directory

_OPERATIONS = 300
#: The functions whose calls are also reported separately, as (end of the file's path, name).
_COLUMNS = {
    "loop iterations": ("_client/loop.py", "_iterate"),
    "worker messages": ("client_codec.py", "encode"),
    "member messages": ("peer_codec.py", "encode"),
}
Counts = Counter[tuple[str, str]]


def _serve(pipe: Connection, name: str, peers: dict[str, str], directory: str) -> None:
    calls: dict[CodeType, int] = {}

    def count(frame: FrameType, event: str, argument: object) -> None:
        calls[frame.f_code] = calls.get(frame.f_code, 0) + 1

    threading.settrace(count)
    with coord.open(name, bind=peers[name], peers=peers, data_dir=directory, keys=coord.Keys("5" * 64)) as here:
        here.config.put("key", 0, timeout=60)
        sys.settrace(count)
        for request in iter(pipe.recv, None):
            counts = Counts()
            if request == "put":
                for _ in range(_OPERATIONS):
                    here.config.put("key", b"v" * 256)
            elif request.endswith("lock"):
                lock = here.lock("lock", cached=True) if request == "cached lock" else here.lock("lock")
                for _ in range(_OPERATIONS):
                    with lock:
                        pass
            elif request == "counts":
                for code in list(calls):
                    key = code.co_filename, code.co_name
                    counts[key] = counts.get(key, 0) + calls.pop(code)  # `+=` would call Python code
            pipe.send(here.status().leader if request == "leader" else counts)


def _ask(pipe: Connection, request: str) -> Any:
    pipe.send(request)
    if not pipe.poll(120):
        raise TimeoutError(f"A process did not answer {request!r}.")
    return pipe.recv()


def _report(operation: str, counts: list[Counts], top: int) -> None:
    total = sum(counts, Counts())
    results = {"Python calls": total.total(), "in the worker": counts[-1].total()}
    for column, (file, function) in _COLUMNS.items():
        results[column] = sum(n for (path, name), n in total.items() if name == function and path.endswith(file))
    print(f"{operation}: {', '.join(f'{n / _OPERATIONS:.1f} {column}' for column, n in results.items())}")
    for (path, name), n in total.most_common(top):
        print(f"{n / _OPERATIONS:8.1f} {path.rpartition('coord/')[2]}:{name}")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.call_counts", description=__doc__)
    parser.add_argument("--only", action="append", choices=(operations := ["put", "lock", "cached lock"]))
    parser.add_argument("--top", type=int, default=0, metavar="N", help="list the N most frequent functions")
    args, ports, context = parser.parse_args(), Ports(), multiprocessing.get_context("spawn")
    peers = {name: f"tcp://127.0.0.1:{ports.take()}" for name in "abc"}
    with temporary_directory() as directory:

        def start(name: str) -> Connection:
            ours, theirs = context.Pipe()
            context.Process(target=_serve, args=(theirs, name, peers, str(directory / name))).start()
            return ours

        try:
            pipes = [start(name) for name in peers]
            leaders = {_ask(pipe, "leader") for pipe in pipes}
            pipes.append(worker := start(min(peers.keys() - leaders)))
            _ask(worker, "lock")
            for operation in args.only or operations:
                time.sleep(1.5)  # for the deferred work of the previous operation
                for pipe in pipes:
                    _ask(pipe, "counts")
                _ask(worker, operation)
                _report(operation, [_ask(pipe, "counts") for pipe in pipes], args.top)
        finally:
            for process in context.active_children():
                process.kill()
                process.join()


if __name__ == "__main__":
    main()
