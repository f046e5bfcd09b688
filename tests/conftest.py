"""What all tests share: the `--rewrite` option, how hypothesis is set up, and what a test may start, by its folder."""

from __future__ import annotations

import gc
import os
import shutil
import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from typing import Any, NoReturn

import pytest
from hypothesis import HealthCheck, settings

from coord.system import logs
from coord.transports.zeromq import ZeroMQTransport
from support.checkout import TESTS
from support.parallelism import pytest_xdist_auto_num_workers, pytest_xdist_make_scheduler  # noqa: F401  # hooks
from support.retries import pytest_configure, pytest_runtest_makereport  # noqa: F401  # hooks
from support.sample_sizes import EXAMPLES, USUAL_EXAMPLES, examples

# A busy machine makes any test slow at times, so slowness alone fails none; and a failure must come again on the next
# run, everywhere. `COORD_EXAMPLES` draws others in each run, and a failure prints what repeats it.
for _name, _count in (("coord", 20), ("properties", USUAL_EXAMPLES), ("slow properties", 25)):
    settings.register_profile(
        _name,
        deadline=None,
        database=None,
        derandomize=not EXAMPLES,
        print_blob=True,
        max_examples=examples(_count),
        stateful_step_count=30,
        suppress_health_check=[HealthCheck.too_slow],
    )
settings.load_profile("coord")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rewrite", action="store_true", help="accept what golden files now say; then read the diff")


# A shell has what it runs in the background ignore Ctrl-C, as nohup does with a hangup. All that is started there
# inherits what is ignored, but no handler; and tests send both.
for _signal, _handler in ((signal.SIGINT, signal.default_int_handler), (signal.SIGHUP, lambda number, frame: None)):
    if signal.getsignal(_signal) is signal.SIG_IGN:
        signal.signal(_signal, _handler)
#: Where nothing may be written beside the sources, each of the hundreds of processes that tests start would compile all
#: of coord anew, which takes longer than importing it: what they have compiled is in this folder until the run ends.
_COMPILED = ""
if os.environ.pop("PYTHONDONTWRITEBYTECODE", ""):
    _COMPILED = os.environ["PYTHONPYCACHEPREFIX"] = tempfile.mkdtemp(prefix="coord-test-compiled-")


def pytest_unconfigure() -> None:
    if _COMPILED:
        shutil.rmtree(_COMPILED, ignore_errors=True)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[Any]:
    """What is collected stays to the end: to look for garbage in it, then and in every test, takes much time."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.fixture
def rewrite(request: pytest.FixtureRequest) -> bool:
    """Whether golden files are to be rewritten rather than compared."""
    return bool(request.config.getoption("--rewrite"))


@pytest.fixture(autouse=True)
def log_every_repeat(monkeypatch: pytest.MonkeyPatch) -> None:
    """What one test has logged would otherwise be left out in the next."""
    monkeypatch.setattr(logs, "REPEAT_SECONDS", 0.0)


@pytest.fixture(autouse=True)
def forbid_processes_and_sockets(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only tests in `real` start processes or use the network: only they can fail by chance."""
    if request.path.is_relative_to(TESTS / "real"):
        return
    for owner, name in (
        (subprocess.Popen, "__init__"),
        (os, "fork"),
        (socket.socket, "bind"),
        (socket.socket, "connect"),
        (ZeroMQTransport, "start"),
    ):
        monkeypatch.setattr(owner, name, _refuse(name))


def _refuse(name: str) -> Any:
    def refuse(*arguments: Any, **more: Any) -> NoReturn:
        pytest.fail(f"{name}: tests that start processes or use the network belong in tests/real")

    return refuse
