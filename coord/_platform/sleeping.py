"""Sleeps without using `time.sleep`, which an application's tests often replace with a mock.

Such a mock would record coord's calls among the application's, and would turn coord's polling into busy loops.
"""

import sys
import time
from collections.abc import Callable
from importlib.util import module_from_spec

from coord._platform.modules import imported


def _unpatched_sleep() -> Callable[[float], None]:
    """Take `sleep` from a new instance of `time`, because a patch may already be active when coord is imported."""
    spec = time.__spec__
    assert spec is not None and spec.loader is not None
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    function: Callable[[float], None] = module.sleep
    return function


_native_sleep = _unpatched_sleep()


def current_sleep() -> Callable[[float], None]:
    """Return gevent's or eventlet's `sleep` if that library has patched `time` by now, or else the native function."""
    function: Callable[[float], None] = _native_sleep
    if (monkey := imported("gevent.monkey")) is not None and monkey.is_module_patched("time"):
        function = sys.modules["gevent"].sleep
    elif (patcher := imported("eventlet.patcher")) is not None and patcher.is_monkey_patched("time"):
        function = sys.modules["eventlet"].sleep
    return function


def sleep(seconds: float) -> None:
    """Block this thread for `seconds`. Under gevent or eventlet, the other greenlets run meanwhile."""
    current_sleep()(seconds)
