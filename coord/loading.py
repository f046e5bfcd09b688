"""Loads what members and clients run on, when the first of them is made, and all else that `coord` offers.

Many processes import `coord` and never make one. So the modules of `coord.open`, `coord.Node` and `coord.connect`
import next to nothing: what their functions use stands under `TYPE_CHECKING`, and `load_parts` gives it to them. It is
the first thing that their constructors call, so all comes at once, on the caller's thread. Nothing may be left for
later: by then a deployment may have replaced the package, and a child of a fork cannot import what its parent had half
imported.

What must not live here: the list of what they use (`coord.parts`).
"""

from __future__ import annotations

import builtins
import sys
from importlib import import_module
from importlib.util import find_spec, module_from_spec
from typing import Any

import coord._version as version
from coord.errors import ConfigurationError
from coord.system import forks
from coord.system.platforms import check_platform

#: The modules that wait for their parts.
WAITING = ("coord.api.coordinator", "coord.client", "coord.node", "coord.opening")
#: Libraries without which no member or client runs.
_LIBRARIES = ("msgpack", "zmq")

#: Held while the parts are loaded: a fork waits for the end of that.
_guard = forks.Guard()
_loaded = False


def load_parts() -> None:
    """Load everything, unless that was done. ImportError if this process has begun with another release of coord than
    is installed now. Unsupported on Windows."""
    global _loaded
    if _loaded:
        return
    check_platform()
    forks.set_hooks()
    with _guard.lock:
        if not _loaded:
            _check_release()
            import_module("coord.public")
            parts = vars(import_module("coord.parts"))
            for name in WAITING:
                waiting = vars(import_module(name))
                waiting.update({each: part for each, part in parts.items() if each not in waiting})
                waiting["__builtins__"] = vars(builtins)
            _loaded = True


def load_etcd() -> Any:
    """Load `coord.etcd`, and return the class of its clients. ConfigurationError without the extra that it needs."""
    load_parts()
    with _guard.lock:
        if "coord.etcd.client" not in sys.modules:
            if find_spec("urllib3") is None or not hasattr(import_module("urllib3").HTTPResponse, "read1"):
                raise ConfigurationError("a group in etcd needs urllib3 2.2 or later: pip install 'coord[etcd]'")
            _check_release()
        return import_module("coord.etcd.client").EtcdClient


class _Awaited(dict[str, Any]):
    """The built-in names, and behind them the parts."""

    def __missing__(self, name: str) -> Any:
        load_parts()
        return vars(import_module("coord.parts"))[name]


def await_parts(names: dict[str, Any]) -> None:
    """For the last line of a waiting module, with its globals. Then `typing.get_type_hints`, and whatever else
    evaluates its annotations, loads the parts that they name."""
    names["__builtins__"] = _Awaited(vars(builtins))


def _check_release() -> None:
    spec = version.__spec__
    assert spec is not None and spec.loader is not None, "it was imported"
    installed = module_from_spec(spec)
    begun = f"this process has begun with release {version.__version__} of coord"
    try:
        spec.loader.exec_module(installed)
    except OSError as error:
        raise ImportError(
            f"{begun}, and can no longer read the rest of it ({error}): make the first member or client before the "
            "package is replaced, or out of reach"
        ) from error
    if installed.__version__ != version.__version__:
        raise ImportError(f"{begun}, and release {installed.__version__} is installed now: restart the process")


def _check_libraries() -> None:
    """Tell at once, as an import would, that a library is missing."""
    for library in _LIBRARIES:
        if library not in sys.modules and find_spec(library) is None:
            raise ModuleNotFoundError(f"No module named {library!r}, which coord needs", name=library)


_check_libraries()
