"""Reports the end of a call that was already running when coord was imported, so that no wrapper can see it."""

import inspect
import sys
from collections.abc import Callable, Collection
from types import CodeType, FrameType

#: The ids of `sys.monitoring` that Python has not assigned to a kind of tool.
_TOOL_IDS = 4, 3


def after_outermost(codes: Collection[CodeType], act: Callable[[], None]) -> bool:
    """Call `act` when this thread's outermost running call of any of `codes` returns or raises.

    Return False, and never call `act`, if there is no such call or if it cannot be monitored.
    """
    call = _outermost(codes)
    monitoring = sys.monitoring
    tool = next((each for each in _TOOL_IDS if monitoring.get_tool(each) is None), None)
    if call is None or tool is None:
        return False

    def on_end(code: CodeType, offset: int, result: object) -> None:
        if sys._getframe(1) is call:
            monitoring.free_tool_id(tool)
            act()

    monitoring.use_tool_id(tool, "coord")
    monitoring.register_callback(tool, monitoring.events.PY_RETURN, on_end)
    monitoring.register_callback(tool, monitoring.events.PY_UNWIND, on_end)
    monitoring.set_local_events(tool, call.f_code, monitoring.events.PY_RETURN | monitoring.events.PY_UNWIND)
    return True


def _outermost(codes: Collection[CodeType]) -> FrameType | None:
    found, frame = None, inspect.currentframe()
    while frame is not None:
        if frame.f_code in codes:
            found = frame
        frame = frame.f_back
    return found
