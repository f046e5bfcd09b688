"""Finds the limits that a group applies to writes, which may differ from the options of a command's own client."""

import math
from dataclasses import asdict

from coord._backends.control.protocol import FRAME_BYTES_MAX
from coord._backends.control.stored_state import StoredView
from coord._consensus.machine.commands import OPERATIONS_MAX
from coord._features.calls.caller import Caller
from coord._features.calls.local_view import LocalView
from coord._features.calls.remote_view import RemoteView

#: Room in a control frame for everything except the keys and values of a transaction.
_OVERHEAD_BYTES = 4096


def write_limits(caller: Caller) -> dict[str, float]:
    """Return the limits by their names in `Limits`, and the `operations` of a transaction. Unknown means infinite."""
    view = caller.view
    limits = {
        "operations": OPERATIONS_MAX,
        "value_bytes": caller.options.max_value_bytes,
        "transaction_bytes": caller.options.max_transaction_bytes,
        "keys": math.inf,
        "state_bytes": math.inf,
    }
    if isinstance(view, StoredView):
        limits |= asdict(view.machine.limits)
    elif isinstance(view, LocalView):
        limits |= asdict(view.copy.machine.limits)
    elif isinstance(view, RemoteView):
        limits = {name: view.remote.connection.settings.get(f"max_{name}", own) for name, own in limits.items()}
    else:
        limits["operations"] -= 1  # on etcd, the session uses one
    limits["transaction_bytes"] = min(limits["transaction_bytes"], FRAME_BYTES_MAX - _OVERHEAD_BYTES)
    return limits
