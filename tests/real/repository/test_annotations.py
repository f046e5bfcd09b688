"""Frameworks can evaluate the annotations of the public API."""

import inspect
import typing

import coord
import coord.aio
import coord.testing
from coord.contrib import asgi, systemd, wsgi


def test_all_public_annotations_resolve():
    failures = []
    exported = [getattr(package, name) for package in (coord, coord.aio, coord.testing) for name in package.__all__]
    for value in [*exported, systemd.notify, wsgi.serve, asgi.Middleware]:
        members = inspect.getmembers(value) if isinstance(value, type) else []
        public = [member for key, member in members if key == "__init__" or not key.startswith("_")]
        for each in [value, *(getattr(member, "fget", member) for member in public)]:
            try:
                if isinstance(each, type) or inspect.isfunction(each):
                    typing.get_type_hints(each)
            except NameError as error:
                failures.append(f"{each.__qualname__}: {error}")
    assert not failures
