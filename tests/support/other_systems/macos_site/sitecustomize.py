"""Makes a Linux Python look like one for macOS. Python imports this module at startup if it is on PYTHONPATH."""

import _signal
import _socket
import fcntl
import importlib
import os
import resource
import select
import sys
import sysconfig
import time
import types

_LINUX_ONLY = {
    os: "pidfd_open fdatasync posix_fallocate posix_fadvise pipe2 eventfd memfd_create sched_getaffinity "
    "sched_setaffinity copy_file_range getxattr listxattr O_DIRECT O_PATH O_TMPFILE P_PIDFD RWF_DSYNC RWF_NOWAIT "
    "preadv pwritev",  # only builds for macOS 11 and later have these two
    select: "epoll POLLRDHUP",
    _socket: "MSG_NOSIGNAL MSG_MORE SO_PEERCRED SO_DOMAIN SO_PROTOCOL SOCK_CLOEXEC SOCK_NONBLOCK TCP_CORK TCP_INFO "
    "TCP_KEEPIDLE TCP_QUICKACK TCP_USER_TIMEOUT",
    _signal: "pidfd_send_signal sigtimedwait sigwaitinfo SIGPWR",
    time: "CLOCK_BOOTTIME pthread_getcpuclockid",
    fcntl: "F_OFD_GETLK F_OFD_SETLK F_OFD_SETLKW F_GETPIPE_SZ F_SETPIPE_SZ",
    resource: "prlimit RUSAGE_THREAD",
}
for _module, _names in _LINUX_ONLY.items():
    for _name in _names.split():
        vars(_module).pop(_name, None)
os.process_cpu_count = os.cpu_count  # as on every system without sched_getaffinity

sysconfig.get_config_vars()  # it finds its data by the real platform
# On macOS, this import loads functions of that system. It also imports tempfile, which must not see the removed names.
importlib.import_module("ctypes.util")
sys.platform = "darwin"
# urllib imports this module on macOS.
sys.modules["_scproxy"] = types.SimpleNamespace(
    _get_proxy_settings=lambda: {"exclude_simple": False}, _get_proxies=dict
)
# trio would need kqueue. If it is installed, several packages import it, and Hypothesis loads its plugin.
sys.modules["trio"] = None
os.environ["HYPOTHESIS_NO_PLUGINS"] = "1"
