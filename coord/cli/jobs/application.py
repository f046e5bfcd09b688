"""Imports the application that `coord worker` runs."""

import difflib
import importlib
import inspect
import os
import re
import sys
import traceback
from annotationlib import Format
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager, contextmanager
from typing import Any

from coord._backends.control.errors import USAGE, CommandError
from coord.contrib._plugin import Handle

_NAME = re.compile(r"(\w+(?:\.\w+)*):(\w+(?:\.\w+)*)(?:\(\))?")
_REMEDY = "Name the result of coord.from_env, a Flask application with coord's extension, or a factory for either."


def load(name: str) -> object:
    """Return the object that "module:name" names, or its result if it is a factory. That result may be awaitable."""
    if (match := _NAME.fullmatch(name)) is None:
        raise CommandError(f"{name!r} is not an import path. Use MODULE:NAME, without arguments.", USAGE)
    with _reporting("load", name):
        found = _import(match[1])
        for attribute in match[2].split("."):
            if not hasattr(found, attribute):
                raise CommandError(f"{name} does not exist. {_suggestion(match[1], attribute)}", USAGE)
            found = getattr(found, attribute)
        if inspect.isfunction(found) and hasattr(found, "trigger"):
            raise CommandError(f"{name} is a job. {_suggestion(match[1])}", USAGE)
        if _is_factory(found):
            return found()
        return found if inspect.isawaitable(found) else coordinator_in(name, found)


@contextmanager
def entered(name: str, found: object) -> Iterator[object]:
    """Enter the result of `load` if it is a context manager. It never gets the worker's error, so it cannot hide it."""
    if isinstance(found, Handle) or inspect.isawaitable(found) or not isinstance(found, AbstractContextManager):
        yield found
        return
    with _reporting("load", name):
        value = found.__enter__()
    try:
        yield value
    finally:
        with _reporting("tear down", name):
            found.__exit__(None, None, None)


@asynccontextmanager
async def entered_async(name: str, found: object) -> AsyncIterator[object]:
    """Await the result of `load` if it is awaitable, and enter an async context manager as `entered` does."""
    if inspect.isawaitable(found):
        with _reporting("load", name):
            found = await found
    if isinstance(found, Handle) or not isinstance(found, AbstractAsyncContextManager):
        yield found
        return
    with _reporting("load", name):
        value = await found.__aenter__()
    try:
        yield value
    finally:
        with _reporting("tear down", name):
            await found.__aexit__(None, None, None)


def coordinator_in(name: str, found: object) -> Handle:
    """Return the coordinator that the result of `load` stands for."""
    if isinstance(found, Handle):
        return found
    if isinstance(extensions := getattr(found, "extensions", None), dict) and "coord" in extensions:
        return coordinator_in(name, extensions["coord"].here)
    if inspect.isfunction(found):
        raise CommandError(f"{name} requires arguments. Name a function without any that calls it.", USAGE)
    remedy = _suggestion(name.partition(":")[0])
    raise CommandError(
        f"{name} resolves to an object of type {type(found).__name__}, not a coordinator. {remedy}", USAGE
    )


@contextmanager
def _reporting(action: str, name: str) -> Iterator[None]:
    """Report an exception of the application's code with its traceback, unlike the errors of a command."""
    try:
        yield
    except CommandError:
        raise
    except Exception:
        traceback.print_exc()
        raise CommandError(f"Cannot {action} {name}, because it raised the exception above.") from None


def _import(module: str) -> Any:
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())  # as web servers do
    try:
        return importlib.import_module(module)
    except ModuleNotFoundError as error:
        if not f"{module}.".startswith(f"{error.name}."):
            raise  # one of the application's own imports
        remedy = "Omit '.py'." if module.endswith(".py") else "Run the command in the project, or set PYTHONPATH."
        raise CommandError(f"There is no module {module!r}. {remedy}", USAGE) from None


def _suggestion(module: str, typo: str = "") -> str:
    variables = vars(sys.modules[module])
    names = difflib.get_close_matches(typo, variables, 1)
    # `isinstance` would evaluate lazy objects, such as Django's settings.
    names += [name for name, value in variables.items() if issubclass(type(value), Handle)]
    return f"Did you mean {module}:{names[0]}?" if names else _REMEDY


def _is_factory(found: Any) -> bool:
    """Return whether `found` can be called without arguments, unlike a WSGI or ASGI application."""
    try:
        inspect.signature(found, annotation_format=Format.FORWARDREF).bind()
    except TypeError, ValueError:
        return False
    return True
