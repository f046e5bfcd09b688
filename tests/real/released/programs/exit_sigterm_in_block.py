"""Gets SIGTERM inside a lock's block, with `stop_on_sigterm`."""

import signal

import coord

here = coord.from_env(data_dir="shared", stop_on_sigterm=True)
try:
    with here.lock("report"):
        print("exiting")
        signal.raise_signal(signal.SIGTERM)
        print("not interrupted")
finally:
    print("cleaned up")
