"""Standard modules for code that Windows imports but never runs, usually because `require_posix` precedes it.

At run time these are the ordinary modules. A type checker verifies their use for every system except Windows.
"""

import sys
from typing import TYPE_CHECKING, Any

__all__ = ["os", "select", "signal", "socket"]

if TYPE_CHECKING and sys.platform == "win32":
    os: Any
    select: Any
    signal: Any
    socket: Any
else:
    import os
    import select
    import signal
    import socket
