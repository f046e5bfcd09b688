"""Refuses a guard (`locked`, `leader_only` or `once`) in a position where it would protect nothing.

A function that is both guarded and registered runs without its guard. Either can come first.
"""

from contextlib import AsyncContextDecorator, ContextDecorator, suppress
from inspect import isasyncgenfunction, isbuiltin, isclass, isgeneratorfunction
from typing import Any
from weakref import WeakValueDictionary

from coord._features.usage.callbacks import implementation, is_async, name_of
from coord._platform.modules import imported

#: By id, because a callable object may be unhashable. Each lookup of a method creates another object, so a method can
#: be guarded on one instance and registered on another.
_guarded: WeakValueDictionary[int, Any] = WeakValueDictionary()
_registered: WeakValueDictionary[int, Any] = WeakValueDictionary()
#: A mock or a proxy can have an endless chain of `__wrapped__`.
_LAYERS_MAX = 20


def _layers(fn: Any) -> list[Any]:
    """Return `fn`, and the functions that it wraps."""
    layers = [fn]
    while len(layers) < _LAYERS_MAX and (inner := getattr(layers[-1], "__wrapped__", None)) is not None:
        layers.append(inner)
    return layers


def record_guarded(fn: Any) -> None:
    """Record that a guard wraps `fn`. Raises TypeError if `fn` is a hook, a schedule or a Celery task."""
    layers = _layers(fn)
    task = getattr(imported("celery.app.task"), "Task", ())
    if any(id(layer) in _registered or isinstance(layer, task) for layer in layers):
        raise _wrong_order(layers[-1])
    for layer in layers:
        _record(layer, _guarded)


def record_registered(fn: Any) -> None:
    """Record that coord calls `fn` directly, as a hook or a schedule. Raises TypeError if a guard wraps `fn`."""
    check_unguarded(fn)
    _record(fn, _registered)


def check_unguarded(fn: Any) -> None:
    """Raise TypeError if a guard wraps `fn`, which a framework calls directly."""
    if id(fn) in _guarded:
        raise _wrong_order(fn)


def _record(fn: Any, records: WeakValueDictionary[int, Any]) -> None:
    if not (isbuiltin(fn) or isclass(fn)):  # unrelated parts of a program share `print` and `list`
        with suppress(TypeError):  # it does not support weak references
            records[id(fn)] = fn


def _wrong_order(fn: Any) -> TypeError:
    return TypeError(
        f"{name_of(fn)}() would run without its @locked, @leader_only or @once, because a route, task, schedule or "
        "election has registered the undecorated function. Put coord's decorator below the one that registers the "
        "function. If you want an unprotected entry point too, register a separate function that calls this one."
    )


def wraps_generator(fn: object) -> bool:
    return any(isgeneratorfunction(layer) or isasyncgenfunction(layer) for layer in _layers(fn))


def may_suspend(fn: Any) -> bool:
    """Return whether `fn` is a coroutine or generator function, or visibly wraps one."""
    layers = [*_layers(fn), *_layers(implementation(fn))]
    return any(is_async(layer) or wraps_generator(layer) for layer in layers)


def refuse_context_manager(result: object, function: str) -> None:
    """Raise TypeError if `result` comes from `contextmanager`. Other decorators may run a generator to its end."""
    if isinstance(result, ContextDecorator | AsyncContextDecorator):
        raise TypeError(
            f"{function}() only returned a context manager, so coord's decorator cannot cover its body. Remove that "
            "decorator, and put `with here.lock(name):` around the `yield`, or decorate a function that has the `with` "
            "statement."
        )
