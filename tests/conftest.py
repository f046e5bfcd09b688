"""Shared test setup: plugins, the `--rewrite` option, Hypothesis profiles, and the ban on I/O outside `tests/real`."""

import gc
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from typing import Any, NoReturn

import pytest
from hypothesis import HealthCheck, Phase, settings

from coord._logs import logs
from coord.cli.loading import resolve_lazy_imports
from coord.transports.zeromq import ZeroMQTransport
from support import depth, durations, leaks, logged_errors, parallelism, server_starts, skips, windows
from support.checkout import TESTS
from support.sample_sizes import EXAMPLES, USUAL_EXAMPLES, examples
from support.utc import use_utc
from support.waiting import MAX_WAIT

# A busy machine can make any test slow, so there are no deadlines. Examples are fixed, so that a failure is
# reproducible. `COORD_EXAMPLES` makes them random, and a failure then prints how to reproduce it.
for _name, _count in (("coord", 20), ("properties", USUAL_EXAMPLES), ("slow properties", 25)):
    settings.register_profile(
        _name,
        deadline=None,
        database=None,
        derandomize=not EXAMPLES,
        print_blob=True,
        # `explain` starts git, which pure tests refuse. Its error would hide the failure.
        phases=[phase for phase in Phase if phase is not Phase.explain],
        max_examples=examples(_count),
        stateful_step_count=30,
        suppress_health_check=[HealthCheck.too_slow],
    )
settings.load_profile("coord")


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    pluginmanager.register(depth)
    pluginmanager.register(parallelism)
    parser.addoption("--rewrite", action="store_true", help="rewrite the golden files; review the diff afterwards")


# A shell ignores SIGINT in background jobs, and nohup ignores SIGHUP. Tests send both signals to child processes, which
# inherit an ignored signal but not a handler.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
if not windows.IS_WINDOWS and signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda number, frame: None)
#: With PYTHONDONTWRITEBYTECODE, each of the hundreds of child processes would compile coord again, which takes longer
#: than importing it. They share this temporary bytecode cache instead.
_COMPILED = ""
if os.environ.pop("PYTHONDONTWRITEBYTECODE", ""):
    _COMPILED = os.environ["PYTHONPYCACHEPREFIX"] = tempfile.mkdtemp(prefix="coord-test-compiled-")
# The tests may run in a container, where every single-member group would log a warning, or refuse to start.
os.environ["COORD_SINGLE_MACHINE"] = "1"
use_utc()
# Many tests bind a socket in `tmp_path`. Under the TMPDIR of macOS, its path would exceed the limit of 103 bytes.
if sys.platform == "darwin":
    os.environ.setdefault("PYTEST_DEBUG_TEMPROOT", "/tmp")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(logged_errors)
    config.pluginmanager.register(server_starts)
    config.pluginmanager.register(skips)
    config.pluginmanager.register(windows)
    leaks.register(config)
    durations.register(config)


def pytest_unconfigure() -> None:
    if _COMPILED:
        shutil.rmtree(_COMPILED, ignore_errors=True)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[Any]:
    """Exclude the collected objects from garbage collection. They live until the end, and scanning them is slow."""
    gc.disable()
    try:
        collected = yield
        # A lazy import that a test resolves would keep that test's mock.
        resolve_lazy_imports()
        return collected
    finally:
        gc.freeze()
        gc.enable()


@pytest.fixture
def rewrite(request: pytest.FixtureRequest) -> bool:
    """Whether golden files are to be rewritten rather than compared."""
    return bool(request.config.getoption("--rewrite"))


@pytest.fixture(autouse=True)
def log_every_repeat(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable log deduplication, or one test's message would be suppressed in the next test."""
    monkeypatch.setattr(logs, "REPEAT_SECONDS", 0.0)


@pytest.fixture
def caplog(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> pytest.LogCaptureFixture:
    """Make each read of the captured log wait for the records that coord's log thread has not written yet."""
    handler = pytest.LogCaptureFixture.handler.fget

    def flushed(self: pytest.LogCaptureFixture) -> Any:
        logs.flush(MAX_WAIT)
        return handler(self)

    monkeypatch.setattr(pytest.LogCaptureFixture, "handler", property(flushed))
    return caplog


@pytest.fixture(autouse=True)
def forbid_processes_and_sockets(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Fail a test outside `tests/real` that starts a process or uses the network. Those tests must be deterministic."""
    if request.path.is_relative_to(TESTS / "real"):
        return
    for owner, name in (
        (subprocess.Popen, "__init__"),
        (os, "fork"),
        (socket.socket, "bind"),
        (socket.socket, "connect"),
        (ZeroMQTransport, "start"),
    ):
        monkeypatch.setattr(owner, name, _refuse(name), raising=name != "fork")


def _refuse(name: str) -> Any:
    def refuse(*arguments: Any, **more: Any) -> NoReturn:
        pytest.fail(f"{name}: tests that start processes or use the network belong in tests/real")

    return refuse
