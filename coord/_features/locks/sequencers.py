"""`coordinator.check_sequencer(...)`: checks whether the hold that a `Hold.sequencer` names is still valid."""

import re
from datetime import timedelta

from coord._client.view import HoldName
from coord._features.calls.caller import Caller
from coord._features.running.recording import record_loss

_SEQUENCER = re.compile(
    r"v1:([0-9a-f]{32}):([xs]):([1-9]\d{0,18}):([0-9a-f]{1,16}):([1-9]\d{0,18}):(.+)", re.DOTALL | re.ASCII
)


def check_sequencer(
    caller: Caller, text: str, *, linearizable: bool = True, timeout: float | timedelta | None = None
) -> bool:
    """Implement `Coordinator.check_sequencer`."""
    found = _SEQUENCER.fullmatch(text)
    if found is None:
        raise ValueError(f"{text!r} is not a sequencer. Pass the value of Hold.sequencer, which starts with 'v1:'.")
    cluster, mode, token, session, request, name = found.groups()
    timeout = caller.await_start(timeout)
    caller.running_loop().check()
    hold = HoldName(cluster, name, int(session, 16), int(request), int(token), mode == "s")
    if not (is_valid := caller.view.is_held(hold, linearizable, timeout)):
        record_loss()
    return is_valid
