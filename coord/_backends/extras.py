"""Checks that the etcd or PostgreSQL backend can be imported. Each is loaded lazily, and needs an optional package."""

from contextlib import AbstractContextManager, suppress
from importlib.util import module_from_spec

import coord._version as version
from coord._backends.stores import Store
from coord._platform import forks
from coord._platform.interrupts import reraise_interrupt
from coord.errors import ConfigurationError

_checked: set[str] = set()


def loading(backend: Store) -> AbstractContextManager[object]:
    """Check that a backend can be imported. Put the import inside this context manager.

    Raises ConfigurationError if the backend's extra is not installed. Raises ImportError if the installed release of
    coord differs from the release that this process imported.
    """
    forks.install_hooks()
    if backend not in _checked:
        (_check_urllib3 if backend == "etcd" else _check_psycopg)()
        _check_release(backend)
        _checked.add(backend)
    return forks.importing()


def _check_psycopg() -> None:
    try:
        with forks.importing("psycopg"):
            import psycopg  # noqa: F401
    except ImportError as error:
        raise ConfigurationError("The PostgreSQL backend needs psycopg 3: pip install 'psycopg[binary]'") from error


def _check_urllib3() -> None:
    with suppress(ImportError), forks.importing("urllib3"):
        from urllib3 import HTTPResponse

        if hasattr(HTTPResponse, "read1"):
            return
    raise ConfigurationError("The etcd backend needs a current urllib3: pip install 'urllib3>=2.8.1'")


def _check_release(backend: str) -> None:
    spec = version.__spec__
    assert spec is not None and spec.loader is not None, "the version module has no loader"
    installed = module_from_spec(spec)
    failure = f"Cannot load the {backend} backend. This process imported release {version.__version__} of coord"
    try:
        spec.loader.exec_module(installed)
    except OSError as error:
        reraise_interrupt(error)
        raise ImportError(
            f"{failure} and can no longer read it ({error}). Create the first {backend} client before the package "
            "is replaced or becomes unreadable."
        ) from error
    if installed.__version__ != version.__version__:
        raise ImportError(f"{failure}, but release {installed.__version__} is installed now. Restart the process.")
