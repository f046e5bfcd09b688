"""Lists the parameters of the public API, for tests that must cover every parameter of one kind."""

import inspect
import re
import sys
from annotationlib import Format, get_annotations
from collections.abc import Iterator
from types import ModuleType
from typing import Any, TypeAliasType, TypeVar


def parameters(module: ModuleType) -> dict[str, str]:
    """Return the annotation of each parameter, by a label such as "ConfigMap.put(key)". Type aliases are expanded.

    Covers the module's functions and classes, and the classes that they return. An inherited method is listed under
    the class that defines it.
    """
    found, seen = {}, set()
    pending = [getattr(module, name) for name in module.__all__]
    while pending:
        thing = pending.pop()
        if id(thing) in seen or not getattr(thing, "__module__", "").startswith("coord"):
            continue
        seen.add(id(thing))
        if inspect.isclass(thing):
            pending += [*thing.__bases__, *_public_methods(thing)]
        elif inspect.isfunction(thing):
            annotations = get_annotations(thing, format=Format.STRING)
            pending += filter(inspect.isclass, _resolve(annotations.pop("return", ""), thing))
            package = "".join(re.findall(r"^coord\.(aio\.|testing\.)", thing.__module__ + "."))
            for name, annotation in annotations.items():
                aliases = [repr(value) for value in _resolve(annotation, thing) if hasattr(value, "__args__")]
                label = f"{package}{thing.__qualname__.removesuffix('.__init__')}({name})"
                found[label] = " ".join([str(annotation), *aliases])
    return found


def _public_methods(cls: type) -> Iterator[Any]:
    for name, value in vars(cls).items():
        if not name.startswith("_") or name in (
            "__init__",
            "__getitem__",
            "__setitem__",
            "__delitem__",
            "__contains__",
        ):
            yield getattr(value, "__func__", value)


def _resolve(annotation: object, function: Any) -> list[Any]:
    names = vars(sys.modules[function.__module__]) | {one.__name__: one for one in function.__type_params__}
    values = [names[word] for word in re.findall(r"\w+", str(annotation)) if word in names]
    values = [value.__bound__ if isinstance(value, TypeVar) else value for value in values]
    return [value.__value__ if isinstance(value, TypeAliasType) else value for value in values]
