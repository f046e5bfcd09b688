"""Runs each test of this directory on every entry point of `entry_points.py`.

By default, a test runs on three kinds of entry point, and every file on all of them, as `default_cases.py` explains.
The other combinations are marked `slow`.

Markers:

- `smoke`: the default run includes the test on every entry point.
- `new_group`: the test gets a group that no earlier test has used.
- `needs("feature")`: where backends.md lists the feature as unsupported, the test must raise `coord.Unsupported`.
- `only_on(*names)`, `not_on(*names)`: for a difference that the manual states. See `EntryPoint.matches` for the names.

A test with the argument `size` scales its load with `size(count)`. That returns `count` on `single`, and a tenth on the
other entry points. `connect` and `etcd` also have a slow case with the full load.

On `fork`, a test runs in a child that is forked after its fixtures were created. A test with the fixture `fork` starts
in the parent instead, and continues in the child when it calls `fork()`. Only those tests run on `postgres-fork`.
"""

import inspect
import itertools
import os
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry

import coord
import coord.aio
from real.conformance import deployment as deployments
from real.conformance.blocking import EventLoop
from real.conformance.default_cases import KINDS, surplus
from real.conformance.entry_points import ENTRY_POINTS, UNSUPPORTED
from real.conformance.forking import Fork
from support.waiting import MAX_WAIT, until

_PASSED = pytest.StashKey[bool]()
_numbers = itertools.count()


def pytest_configure(config):
    config.addinivalue_line("markers", "smoke: the default run includes the test on every entry point")
    config.addinivalue_line("markers", "new_group: the test gets a group that no earlier test has used")
    config.addinivalue_line("markers", "needs(feature): the test must raise Unsupported where the feature is")
    config.addinivalue_line("markers", "only_on(*entry_points): the behaviour is specific to these entry points")
    config.addinivalue_line("markers", "not_on(*entry_points): the behaviour differs on these entry points")


def pytest_generate_tests(metafunc):
    if "entry" not in metafunc.fixturenames:
        return
    entries = ENTRY_POINTS
    for marker, wanted in (("only_on", True), ("not_on", False)):
        for mark in metafunc.definition.iter_markers(marker):
            unknown = [name for name in mark.args if not any(entry.matches(name) for entry in ENTRY_POINTS)]
            assert not unknown, f"{marker}: no such entry points: {unknown}"
            entries = [entry for entry in entries if entry.matches(*mark.args) is wanted]
    if "fork" not in metafunc.fixturenames or metafunc.definition.get_closest_marker("needs"):
        entries = [entry for entry in entries if entry.name != "postgres-fork"]
    assert entries, f"{metafunc.definition.name} runs on no entry point"
    default = {entry.name for entry in entries}
    if not metafunc.definition.get_closest_marker("smoke"):
        if "fork" in metafunc.fixturenames and "fork" in default:
            default.discard("worker")
        if "postgres-fork" in default:
            default.discard("postgres")
        default = {next((name for name in names if name in default), None) for names in KINDS}
    cases = [(entry, f"on={entry.name}", _marks(entry, entry.name not in default)) for entry in entries]
    if "size" not in metafunc.fixturenames:
        metafunc.parametrize("entry", [pytest.param(entry, id=label, marks=marks) for entry, label, marks in cases])
        return
    sized = []
    for entry, label, marks in cases:
        sized.append(pytest.param(entry, _full if entry.name == "single" else _tenth, id=label, marks=marks))
        if entry.name in ("connect", "etcd"):
            sized.append(pytest.param(entry, _full, id=f"{label}-full", marks=_marks(entry, is_slow=True)))
    metafunc.parametrize(("entry", "size"), sized)


def _marks(entry, is_slow):
    marks = [pytest.mark.slow] if is_slow else []
    if entry.forks or entry.is_external or entry.backend in ("helper", "process"):
        marks.append(pytest.mark.posix)
    return marks


def _full(count):
    return count


def _tenth(count):
    return count // 10


def _entry_of(item):
    return getattr(item, "callspec", None) and item.callspec.params.get("entry")


@pytest.hookimpl(tryfirst=True)  # before `-m` deselects the slow tests
def pytest_collection_modifyitems(items):
    """Mark the surplus cases as slow, and order the suite by entry point, so that each group is started once."""
    places = [place for place, item in enumerate(items) if item.path.parent == Path(__file__).parent]
    cases = {
        item: (item.path.name, item.originalname, entry.name)
        for item in map(items.__getitem__, places)
        if (entry := _entry_of(item)) and not (item.get_closest_marker("slow") or item.get_closest_marker("smoke"))
    }
    slow_cases = surplus(set(cases.values()))
    for item, case in cases.items():
        if case in slow_cases:
            item.add_marker(pytest.mark.slow)

    def rank(item):
        entry = _entry_of(item)
        return ENTRY_POINTS.index(entry) if entry else -1

    for place, item in zip(places, sorted((items[place] for place in places), key=rank), strict=True):
        items[place] = item


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    fixtures = pyfuncitem.funcargs
    if "entry" not in fixtures:
        return None
    entry = fixtures["entry"]
    test = partial(pyfuncitem.obj, **{name: fixtures[name] for name in inspect.signature(pyfuncitem.obj).parameters})
    features = [UNSUPPORTED[mark.args[0]] for mark in pyfuncitem.iter_markers("needs")]
    if any(entry.matches(*feature.entry_points) for feature in features):
        pyfuncitem.user_properties.append(("unsupported", True))
        test = partial(_expect_unsupported, test)
    if entry.forks and "forker" in fixtures:
        forker = fixtures["forker"]
        forker.run(test if "fork" in fixtures else lambda: (forker.fork(), test()), fixtures["started"].close)
    else:
        test()
    pyfuncitem.stash[_PASSED] = True
    return True


def _expect_unsupported(test):
    with pytest.raises(coord.Unsupported):
        test()


@pytest.fixture(scope="package")
def current():
    """The deployment of the entry point whose tests are running, in a list."""
    deployments = []
    yield deployments
    while deployments:
        deployments.pop().close()


@pytest.fixture
def deployment(entry, current, record_property, request):
    record_property("entry point", entry.name)
    # Each test has its own group on an external server anyway.
    needs_restart = request.node.get_closest_marker("new_group") and not entry.is_external
    if current and (current[0].entry != entry or needs_restart):
        current.pop().close()
    if not current:
        with ExitStack() as on_error:
            made = on_error.enter_context(deployments.deployment_for(entry))
            made.start()
            on_error.pop_all()
        current.append(made)
    if entry.name == "postgres-fork":
        monkeypatch = request.getfixturevalue("monkeypatch")
        monkeypatch.setenv("COORD_ENDPOINTS", current[0].address)
        monkeypatch.setenv("COORD_SERVE", "1")
    return current[0]


@pytest.fixture
def forker(deployment):
    return Fork(deployment)


@pytest.fixture
def expire(entry, forker):
    """A function that ends the session of a stopped coordinator. It does nothing on `single`, whose group is gone."""
    return (lambda session: None) if entry.name == "single" else forker.expire


@pytest.fixture
def adapt(entry):
    """A function that gives a synchronous coordinator the interface of the entry point."""
    if not entry.is_aio:
        yield lambda coordinator: coordinator
        return
    loop = EventLoop()
    yield lambda coordinator: loop.call(lambda: coord.aio.Coordinator(coordinator))
    loop.close()


@pytest.fixture
def started(deployment, adapt, forker):
    """Stops the coordinators of a test at its end, in the forked child too."""
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def here(request, deployment, adapt, started):
    """The coordinator under test: started, with an empty map.

    A coordinator that runs a member is reused by the next test, unless the test stops it, fails, or leaves a lock, a
    candidacy or an ephemeral key behind. So close watches, and stop `here` if other registrations would outlive the
    test.
    """
    coordinator, parent = deployment.begin_test(), os.getpid()

    def end():
        if os.getpid() == parent:
            deployment.end_test(coordinator, request.node.stash.get(_PASSED, False))
        else:
            coordinator.stop()

    started.callback(end)
    return adapt(coordinator)


@pytest.fixture
def cfg(here):
    return here.config


@pytest.fixture
def connect(deployment, here, started):
    """`connect(name, options=OPTIONS)` returns one more coordinator of the group. It is always synchronous."""
    return lambda *arguments: started.enter_context(deployment.connect(*arguments))


@pytest.fixture
def other(connect):
    """A second coordinator of the group."""
    return connect("other")


@pytest.fixture
def prefix():
    """A prefix that no other test uses. Lock-delays, registers and decisions outlive their test."""
    return f"test-{next(_numbers)}/"


@pytest.fixture
def fork(entry, forker):
    """A function that forks on `fork` and `postgres-fork`, and returns in the child. Elsewhere it does nothing.

    The parent keeps running, as the master of gunicorn does. It calls the optional argument before the child continues.
    """
    return forker.fork if entry.forks else lambda in_parent=None: None


@pytest.fixture
def lose_session(forker):
    """A function that ends the session of a coordinator, and returns once the coordinator knows."""

    def lose(coordinator):
        loop = deployments.loop_of(coordinator)
        until(lambda: loop.engine.own.is_open, "a session")
        # On the loop's thread, so that the callbacks that the test has just registered are in place.
        lease = loop.call(lambda: loop.engine.lease, MAX_WAIT)
        forker.expire(lease.session)
        loop.post(loop.engine.own.renew_now)
        # A refused renewal ends the lease earlier, but writes use the old session until the lease is replaced.
        until(lambda: loop.engine.lease is not lease, "the end of the session")
        loop.call(lambda: None, MAX_WAIT)

    return lose


@pytest.fixture
def create(entry, deployment, adapt, started):
    """A function that returns a coordinator of the entry point that is not started, in a new group of one.

    It takes `options`, and other arguments that the entry point has, such as `healthcheck`. With `same_group`, the
    coordinator replaces the previous one, which the test has stopped.
    """
    directories = []

    def make(options=deployments.OPTIONS, *, same_group=False, registry=None, **settings):
        if not same_group:
            directories.append(tempfile.mkdtemp(dir=deployment.directory))
        directory = directories[-1]
        address = f"ipc://{directory}/c"
        member = {"name": "c", "bind": address, "peers": {"c": address}, "options": options}
        member["data_dir"] = None if entry.backend in ("single", "connect", "cache") else f"{directory}/data"
        settings["registry"] = registry
        if entry.name == "postgres-fork":
            made = coord.from_env(group=Path(directory).name, options=options, **settings)
        elif entry.is_external:
            made = coord.Client(deployment.address, group=Path(directory).name, options=options, **settings)
        elif entry.backend in ("connect", "cache"):
            if not same_group:
                started.enter_context(coord.Node(**member, registry=None))
            cache = deployments.CACHED if entry.backend == "cache" else ()
            made = coord.Client(address, options=options, cache=cache, **settings)
        elif entry.name == "from_env":
            made = deployments.from_env(member["data_dir"], options, **settings)
        else:
            if entry.backend == "worker" and not same_group:
                own = None if registry is None else CollectorRegistry()
                started.enter_context(coord.open(**member, registry=own, process="first", timeout=MAX_WAIT))
            made = deployments.create(entry.backend, member, **settings)
        started.callback(made.stop)
        return adapt(made)

    return make
