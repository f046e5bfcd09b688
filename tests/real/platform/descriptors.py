"""A process that runs out of file descriptors. Arguments: ``start LEFT``, ``attach``, ``bind`` or ``write``."""

import logging
import os
import resource
import subprocess
import sys
import tempfile
import threading

import coord
from coord.transports.curve import Authenticator
from support.ports import free_addresses

OTHER = """
import coord, sys
coord.Lock  # loads everything, so that this process attaches without delay
print(flush=True)
input()
with coord.open(data_dir=sys.argv[1], registry=None, timeout=60) as here:
    print(here.config["x"], flush=True)
"""


def use_up(but: int = 0) -> list[int]:
    taken: list[int] = []
    try:
        while True:
            taken.append(os.dup(0))
    except OSError:
        for _ in range(but):
            os.close(taken.pop())
        return taken


def main() -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    with tempfile.TemporaryDirectory(prefix="coord") as directory:
        # Trigger all lazy imports.
        coord.open(data_dir=f"{directory}/warm", registry=None).stop()
        path = f"{directory}/data"
        if sys.argv[1] == "start":
            taken = use_up(int(sys.argv[2]))
            try:
                coord.open(data_dir=path, registry=None, timeout=5).stop()
                print("started")
            except coord.CoordError:
                print("refused")
            for descriptor in taken:
                os.close(descriptor)
            with coord.open(data_dir=path, registry=None):
                return
        if sys.argv[1] == "bind":
            taken = []
            # As if another thread used up the descriptors just before the bind. The socket for direct connections gets
            # the last one.
            Authenticator.secure_router = lambda *_: taken.extend(use_up(but=1))
            try:
                coord.Node("a", bind=next(free_addresses()), registry=None).start()
            except coord.ConfigurationError:
                print("refused")
            for descriptor in taken:
                os.close(descriptor)
            return
        if sys.argv[1] == "write":
            options = coord.Options(wal_segment_bytes=64 << 10, snapshot_entries=100)
            with coord.Node(data_dir=path, registry=None, options=options) as node:
                taken = use_up()
                for number in range(500):
                    node.config.put(f"k{number % 10}", "x" * 1000, timeout=60)
                for descriptor in taken:
                    os.close(descriptor)
                node.config["after"] = 1
            print("written")
            return
        with coord.open(data_dir=path, registry=None) as here:
            here.config["x"] = 1
            other = subprocess.Popen([sys.executable, "-c", OTHER, path], stdin=-1, stdout=-1, text=True)
            assert other.stdin is not None and other.stdout is not None
            other.stdout.readline()
            failed = threading.Event()
            logging.getLogger("coord.net").addFilter(lambda record: "Cannot accept" in record.msg and failed.set())
            taken = use_up()
            print(file=other.stdin, flush=True)
            while not failed.wait(0.01):
                taken += use_up()  # the member may have had a file open
            here.config["x"] = 2
            for descriptor in taken:
                os.close(descriptor)
            assert other.communicate()[0] == "2\n"
            print("served")


if __name__ == "__main__":
    main()
