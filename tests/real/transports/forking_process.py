"""A member that forks, as a web server's worker pool does, and whose child abandons the transport.

It reads one command from each line of stdin: "fork", "fork and exit" (through the normal interpreter shutdown),
"fork and stay", "receive" or "close". It exits when stdin is closed.
"""

import os
import sys

from coord.transports.zeromq import ZeroMQTransport


def count_descriptors() -> int:
    """Count the open files and sockets, except the eventfd and epoll descriptors that libzmq may keep."""
    paths = [os.path.realpath(f"/proc/self/fd/{number}") for number in os.listdir("/proc/self/fd")]
    return sum("anon_inode:" not in path for path in paths)


def child(transport: ZeroMQTransport, parent_lives: int, stay: bool, before: int) -> int:
    transport.abandon()
    left = count_descriptors() - before
    transport.abandon()
    transport.close()
    transport.wake()
    transport.poll(5.0)
    assert transport.receive(10) == []
    assert not transport.send("b", b"x")
    if stay:
        print("child stays", flush=True)
        os.read(parent_lives, 1)
    return left


def main() -> None:
    # Nothing is written to this pipe. A child reads EOF from it when the parent exits.
    parent_lives, keep_open = os.pipe()
    before = count_descriptors() - 1  # a child closes `keep_open`
    transport = ZeroMQTransport(sys.argv[1])
    transport.start()
    transport.set_peers({"b": "tcp://127.0.0.1:1"})
    print(transport.address, flush=True)
    for line in sys.stdin:
        command = line.strip()
        if command.startswith("fork"):
            transport.poll(0.0)  # reads which connections libzmq has accepted
            pid = os.fork()
            if pid == 0:
                os.close(keep_open)
                if command == "fork and exit":
                    transport.abandon()
                    del transport
                    sys.exit(0)
                os._exit(child(transport, parent_lives, command.endswith("stay"), before))
            if command == "fork and exit":
                print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)
            elif command == "fork":
                print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), "descriptors of ours left", flush=True)
        elif command == "receive":
            frames: list[tuple[bytes, bytes]] = []
            while not frames:
                transport.poll(5.0)
                frames = transport.receive(10)
            print(frames[0][1].decode(), flush=True)
        elif command == "close":
            transport.close()
            print("closed", flush=True)


if __name__ == "__main__":
    main()
