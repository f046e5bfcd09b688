"""The imports and the introspection of programs that were written for earlier releases keep working."""

import inspect
import os
import pickle
import subprocess
import sys
import typing

import coord
import coord.aio
import coord.testing
from coord.contrib import asgi, systemd, wsgi
from support.checkout import search_path

EVERY_FORM = """
import os, sys, coord
from coord._platform.old_paths import MOVED
for old, new in [*MOVED.items(), ("api.cluster", "_features.cluster")]:
    package, _, name = f"coord.{old}".rpartition(".")
    for form in (
        f"import coord.{old}; found = coord.{old}",
        f"import coord.{old} as found",
        f"from {package} import {name} as found",
        f"from coord.{old} import __name__ as name; found = sys.modules[name]",
        # No release loaded the command's modules without an import, and only pickles name private paths.
        f"import coord.{old} as found" if old.startswith(("cli.", "_features.")) else f"found = coord.{old}",
    ):
        if not os.fork():  # so that one form cannot load the module for the next
            exec(form)
            os._exit(found is not sys.modules[f"coord.{new}"])
        if os.wait()[1]:
            print(form, flush=True)
"""


def test_every_form_of_import_finds_a_moved_module():
    environment = {**os.environ, "PYTHONPATH": search_path()}
    done = subprocess.run([sys.executable, "-c", EVERY_FORM], env=environment, capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (0, ""), done.stderr


def test_the_pickled_error_of_a_wrong_guess_loads():
    """A task queue pickles the exception of `with here.locked(name):`, whose class is private."""
    error = pickle.loads(b"ccoord._features.guesses\n_UnsupportedError\n(Vhint\ntR.")
    assert isinstance(error, AttributeError)
    assert error.args == ("hint",)


def test_all_public_annotations_resolve():
    failures = []
    exported = [getattr(package, name) for package in (coord, coord.aio, coord.testing) for name in package.__all__]
    for value in [*exported, systemd.notify, wsgi.serve, asgi.lifespan, asgi.with_lifespan]:
        members = inspect.getmembers(value) if isinstance(value, type) else []
        public = [member for key, member in members if key == "__init__" or not key.startswith("_")]
        for each in [value, *(getattr(member, "fget", member) for member in public)]:
            try:
                if isinstance(each, type) or inspect.isfunction(each):
                    typing.get_type_hints(each)
            except NameError as error:
                failures.append(f"{each.__qualname__}: {error}")
    assert not failures
