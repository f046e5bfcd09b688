"""`real.contrib.flags` with gevent's patches applied before the fork, so that its greenlets survive the fork."""

from gevent import monkey

monkey.patch_all()

import os  # noqa: E402
import threading  # noqa: E402

import coord  # noqa: E402
from real.contrib.coordination import here  # noqa: E402
from real.contrib.flags import application  # noqa: E402

__all__ = ["application"]
_leads = threading.Event()


@here.on_leader
def lead(leadership: coord.Leadership) -> None:
    _leads.set()
    leadership.stopping.wait()
    print(f"the work has stopped in {os.getpid()}", flush=True)


_leads.wait()  # the master serves only after it has found that no other process does
