"""A member that listens on the address in its argument, prints the bound address, and runs until stdin is closed.

The line "close" closes the transport, but the process continues. After the line "hold", the process holds the GIL for
a second, as a long call into a C extension does.
"""

import ctypes
import sys
import threading

from coord.transports.zeromq import ZeroMQTransport

HELD_MICROSECONDS = 1_000_000


def main() -> None:
    transport = ZeroMQTransport(sys.argv[1])
    transport.start()
    print(transport.address, flush=True)
    ended = threading.Event()

    def run() -> None:
        while not ended.is_set():
            transport.poll(5.0)
            transport.receive(64)
            transport.events()

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    for line in sys.stdin:
        if line.strip() == "close":
            ended.set()
            transport.wake()
            thread.join()
            transport.close()
            print("closed", flush=True)
        elif line.strip() == "hold":
            print("holding", flush=True)
            ctypes.PyDLL(None).usleep(HELD_MICROSECONDS)


if __name__ == "__main__":
    main()
