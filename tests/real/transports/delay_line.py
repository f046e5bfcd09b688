"""Delays and drops the packets that a router forwards, because many kernels lack netem.

Usage, in the router's namespace: delay_line.py SECONDS LOSS. The program exits when stdin is closed.
"""

import fcntl
import os
import random
import select
import struct
import sys
import time
from collections import deque

DEVICE = "delay"
_TUNSETIFF = 0x400454CA
_TUN_WITHOUT_HEADER = 0x1001


def main(seconds: float, loss: float) -> None:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), _TUN_WITHOUT_HEADER))
    print("up", flush=True)
    packets: deque[tuple[float, bytes]] = deque()
    while True:
        timeout = max(0.0, packets[0][0] - time.monotonic()) if packets else None
        readable = select.select([device, sys.stdin], [], [], timeout)[0]
        if sys.stdin in readable:
            return
        if readable:
            packet = os.read(device, 1 << 16)
            if random.random() >= loss:
                packets.append((time.monotonic() + seconds, packet))
        while packets and packets[0][0] <= time.monotonic():
            os.write(device, packets.popleft()[1])


if __name__ == "__main__":
    main(*map(float, sys.argv[1:]))
