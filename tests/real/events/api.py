"""The members of the public API, under one name for both of its forms."""

import inspect

import coord
import coord.aio
from real.conformance.handles import handle_classes

#: The special methods through which a statement or an operator can reach the group.
_OPERATORS = "enter exit call await iter next len contains getitem setitem delitem iadd"
_SPECIAL = {f"__{name}__": f"__{name}__" for name in _OPERATORS.split()}
_SPECIAL |= {f"__a{name}__": f"__{name}__" for name in ("enter", "exit", "iter", "next")}
#: Classes whose members are listed under another class.
_LISTED_AS = {"AsyncJob": "Job", "Subscription": "Watch", "Node": "Coordinator", "Client": "Coordinator"}
_HOLDS = {"Leadership", "Shard"}

FORMS = {"sync": coord, "async": coord.aio}


def members(form: str) -> dict[str, object]:
    """Return the functions, methods and properties of a form of the API, as "function" or "Class.member"."""
    module = FORMS[form]
    found = {name: value for name in module.__all__ if inspect.isfunction(value := getattr(module, name))}
    for kind in handle_classes():
        if kind.__module__.startswith("coord.aio") == (form == "async"):
            for name in dir(kind):
                if (name in _SPECIAL or not name.startswith("_")) and _is_usable(kind, name):
                    found[f"{_owner(kind, name)}.{_SPECIAL.get(name, name)}"] = getattr(kind, name)
    return found


def _is_usable(kind: type, name: str) -> bool:
    """Return False for `with` on an async handle, which only raises an error."""
    return name not in ("__enter__", "__exit__") or not hasattr(kind, "__aenter__")


def _owner(kind: type, name: str) -> str:
    if kind.__name__ in _HOLDS:
        return "Hold" if hasattr(coord.Hold, name) else "Leadership" if hasattr(coord.Leadership, name) else "Shard"
    return _LISTED_AS.get(kind.__name__, kind.__name__)
