"""`@coordinator.locked(...)`: holds a lock during each call of a function."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

from coord._features.callables import Decorated, Name
from coord._features.calls.caller import Caller
from coord._features.locks.lock import Lock, abandon, check_not_nested, for_application, timed_out
from coord._features.locks.skipping import skipping
from coord._features.running.recording import record_skip
from coord._features.usage import guesses
from coord._features.usage.arguments import timeout_seconds
from coord._features.usage.reserved_names import warn_if_reserved
from coord.errors import ConfigurationError


def locked(
    caller: Caller, name: Name, *, timeout: float | timedelta | None = -1, on_busy: str = "wait", **options: Any
) -> Callable[[Any], Any]:
    """Implement `Coordinator.locked`."""
    if on_busy not in ("wait", "skip", "raise"):
        raise ConfigurationError(f'on_busy={on_busy!r} is invalid. Pass "wait", "skip" or "raise".')
    timeout_seconds(timeout, 0.0)
    # Checks the options now, and not at the first call.
    checked = Lock(caller, "unnamed" if callable(name) else name, **options)
    warn_if_reserved(caller, "lock", checked.name)
    is_blocking = on_busy == "wait" or timeout != -1

    def decorate(*arguments: Any, **keywords: Any) -> Any:
        fn = guesses.decorated_function(name, arguments, keywords)
        decorated = Decorated(fn, "locked", ("hold",), name)
        skipper = decorated.add_skipper("the lock of its `locked` decorator was busy") if on_busy == "skip" else None

        def call(*arguments: Any, **keywords: Any) -> Any:
            lock = for_application(Lock(caller, decorated.prepare(arguments, keywords), **options))
            if on_busy == "skip":
                skipping(lock, f"{decorated.label} was not called")
            else:
                check_not_nested(lock, timeout if is_blocking else 0)
            try:
                hold = lock.acquire(blocking=is_blocking, timeout=timeout)
                if skipper is not None:
                    skipper.record(has_passed=hold is not None)
                if hold is None:
                    if on_busy == "skip":
                        record_skip(caller.loop)
                        return None
                    raise timed_out(lock, decorated.label)
                with hold:
                    return decorated.call(arguments, keywords, hold=hold)
            except BaseException:
                abandon(lock)
                raise

        return decorated.wrap(call)

    return decorate
