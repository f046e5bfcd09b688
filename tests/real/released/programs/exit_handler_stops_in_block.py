"""Has a SIGTERM handler that stops the coordinator and exits, while the main thread is inside a block."""

import signal
import sys

import coord

here = coord.from_env(data_dir="shared")


def shut_down(number, frame):
    here.stop()
    sys.exit(0)


signal.signal(signal.SIGTERM, shut_down)
with here.lock("report"):
    print("exiting")
    signal.raise_signal(signal.SIGTERM)
    print("not interrupted")
