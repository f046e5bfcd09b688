"""One end of a connection whose receive queue fills up: ``full_queue.py own|peer ADDRESS``.

`own` prints its address, and reads no message until 2 s after it gets a line of input. `peer` connects to that address,
sends 400 more messages after its first, and waits to be killed.
"""

import sys
import threading

from coord.transports.zeromq import ZeroMQTransport

role, address = sys.argv[1:]
pause = threading.Event()
if role == "peer":
    end = ZeroMQTransport(None)
    end.start()
    end.set_peers({"other": address})
    while not end.send("other", b"first"):
        end.poll(0.05)
    for _ in range(400):
        end.send("other", bytes(100))
        pause.wait(0.001)
    print("sent", flush=True)
    pause.wait()
end = ZeroMQTransport("tcp://127.0.0.1:0", heartbeat_interval=0.2, heartbeat_timeout=3.0)
end.start()
print(end.address, flush=True)
sys.stdin.readline()
pause.wait(2.0)
while end.receive(64):
    pass
print("alive", flush=True)
