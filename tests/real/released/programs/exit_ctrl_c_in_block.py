"""Gets Ctrl-C inside a lock's block."""

import signal

import coord

here = coord.from_env(data_dir="shared")
with here.lock("report"):
    print("exiting")
    signal.raise_signal(signal.SIGINT)
    print("not interrupted")
