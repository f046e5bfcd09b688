"""Describes the classes, functions and constants of a module as JSON values."""

import inspect
import re
from annotationlib import Format
from datetime import timedelta

#: The special methods that programs use.
SPECIAL = re.compile("__(init|a?enter|call|(get|set|del)item|a?iter|a?next|len|contains|iadd|isub)__")


def is_literal(value):
    if isinstance(value, tuple | list):
        return all(map(is_literal, value))
    return value is None or isinstance(value, int | float | str | bytes | timedelta)


def describe_default(value):
    """Return a default as text, or None if there is no default. A marker for an omitted argument may be renamed."""
    if value is inspect.Parameter.empty:
        return None
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    return repr(value) if is_literal(value) else "an object"


def describe_function(function):
    """Return whether a call is awaited, and the name, kind and default of each public parameter."""
    try:
        signature = inspect.signature(function, annotation_format=Format.STRING)
    except TypeError, ValueError:
        return {"async": False, "parameters": None}
    returns_coroutine = str(signature.return_annotation).startswith("Coroutine[")
    return {
        "async": returns_coroutine or inspect.iscoroutinefunction(function),
        "parameters": [
            [name, parameter.kind.name, describe_default(parameter.default)]
            for name, parameter in signature.parameters.items()
            if name not in ("self", "cls") and not name.startswith("_")
        ],
    }


def base_name(cls):
    """Return a name that survives a move between private modules, and distinguishes the classes of `coord.aio`."""
    return f"aio.{cls.__name__}" if cls.__module__.startswith("coord.aio") else cls.__name__


def describe_class(cls, manual):
    members = dict.fromkeys(getattr(cls, "__dataclass_fields__", ()), "value")
    for name in dir(cls):
        value = inspect.getattr_static(cls, name)
        if isinstance(value, (staticmethod, classmethod)):
            value = getattr(cls, name)
        if not name.startswith("_") or (SPECIAL.fullmatch(name) and callable(value)):
            members[name] = describe_function(value) if callable(value) else "value"
    return {
        "class": {name: one for name, one in members.items() if not manual or manual.shows_member(cls, name)},
        "bases": [base_name(base) for base in cls.__mro__[1:-1] if not manual or manual.shows_base(cls, base)],
    }


def describe_module(module, listed=None, manual=None):
    """Describe the public names of `module`, or those in `listed`. With a `manual`, omit all that it does not show."""

    def is_public(name, value):
        return not name.startswith("_") and getattr(value, "__module__", None) == module.__name__

    listed = listed or getattr(module, "__all__", None)
    found = {}
    for name in listed or [name for name, value in vars(module).items() if is_public(name, value)]:
        if not hasattr(module, name) or (manual and not manual.shows_name(module.__name__, name)):
            continue
        value = getattr(module, name)
        if inspect.isclass(value):
            found[name] = describe_class(value, manual)
        elif callable(value):
            found[name] = {"function": describe_function(value)}
        else:
            found[name] = {"value": type(value).__name__}
    return found
