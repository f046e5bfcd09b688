"""The hooks whose candidate has never campaigned. As the leader, their process would not run them."""

from coord._features.calls.caller import Caller, CallerVar
from coord._features.usage import election_mistakes as mistakes

#: An application can create any number of handles, so only this many hooks are remembered.
_REMEMBERED_MAX = 256

_IDLE: CallerVar[dict[mistakes.UnusedHook, None]] = CallerVar(dict, per_lifetime=False)


def add_idle_hook(caller: Caller, election: str, kind: str) -> mistakes.UnusedHook:
    """Record a hook until `forget_idle_hook` is called with the result."""
    hook = mistakes.UnusedHook(election, kind)
    idle = _IDLE.get(caller)
    if len(idle) < _REMEMBERED_MAX:
        idle[hook] = None
        mistakes.add_unused_hook(caller, hook)
    return hook


def forget_idle_hook(caller: Caller, hook: mistakes.UnusedHook) -> None:
    _IDLE.get(caller).pop(hook, None)
    mistakes.forget_unused_hook(caller, hook)


def has_idle_hooks(caller: Caller, election: str) -> bool:
    """Return whether `election` has a hook in this process whose candidate has never campaigned."""
    return any(hook.election == election for hook in _IDLE.get(caller).copy())
