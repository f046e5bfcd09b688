"""Rules for the source tree: no import cycles, no I/O in the core, and no forbidden constructs."""

import ast
import configparser
import io
import re
import tokenize
import tomllib
from collections.abc import Iterator
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

from pure.repository.sources import (
    EXAMPLES,
    SOURCES,
    TESTS,
    imports,
    nodes,
    relative,
    text,
    tree,
    trees,  # noqa: F401
    within,
)
from support.checkout import ROOT

EVERY_FILE = [*SOURCES.values(), *TESTS.values(), *EXAMPLES.values()]


#: Deterministic modules without I/O. They may import only each other and `PURE_LIBRARY`.
PURE = (
    "coord._durations",
    "coord._consensus.raft",
    "coord._consensus.machine",
    "coord._consensus.paxos",
    "coord._consensus.wire.version",
    "coord._consensus.wire.frame",
    "coord._consensus.wire.frame_templates",
    "coord._consensus.wire.peer_messages",
    "coord._consensus.wire.peer_codec",
    "coord._client.counters",
    "coord.errors",
    "coord.options",
)
PURE_LIBRARY = {
    *(
        "__future__",
        "abc",
        "array",
        "bisect",
        "collections",
        "contextlib",
        "copy",
        "dataclasses",
        "enum",
        "functools",
        "hashlib",
    ),
    *("heapq", "itertools", "json", "math", "operator", "re", "string", "struct", "types", "typing", "zlib"),
    "msgpack",
}
#: A wall clock jumps, so rates and durations come from the loop's clock, and no two hosts' times are compared.
WALL_CLOCKS = {"time.time", "time.time_ns", "datetime.now", "datetime.datetime.now", "datetime.utcnow"}
#: The files that may read the wall clock, and why.
WALL_CLOCK_USERS = {
    "coord/_client/loop.py": "when the node was started, shown to people",
    "coord/_host/process_locks.py": "the boot time, where a mismatch only means waiting for a lease",
    "coord/_member/downtime.py": "how long a sole member was stopped across a reboot, unless a lock depends on it",
    "coord/_member/epoch.py": "the epoch of a new group",
    "coord/_backends/start_error.py": "when a start failed, shown to people",
    "coord/_backends/backup/new_group.py": "when a restored directory was recovered",
    "coord/_member/metric_values.py": "when things happened, as Prometheus wants to know it",
    "coord/_reporting/state_report.py": "how long a schedule is overdue, shown to people",
    "metrics/multiprocess_files.py": "which process wrote last, as prometheus_client compares it, and a file's age",
    "metrics/files.py": "the age of a file on this machine",
    "coord/_platform/clock.py": "`timestamp`, for times that are shown to people, such as when a job began and ended",
    "coord/_features/cluster.py": "when somebody began to lead, shown to people",
    "coord/_backends/etcd/locks.py": "when a lock was asked for and granted, shown to people",
    "coord/_backends/etcd/view.py": "the same",
    "examples/tenant_schedules.py": "the time of a single run",
    "examples/rate_limit.py": "time slots that all machines share",
}
#: The only modules that may import each of these libraries.
DOORS = {
    "zmq": ("coord.transports",),
    "cronsim": ("coord._records.timetable",),
    "prometheus_client": ("coord.metrics",),
    "psycopg": ("coord._backends.postgres", "coord._backends.extras"),
    "urllib3": ("coord._backends.etcd.gateway", "coord._backends.extras"),
}
FORBIDDEN_IMPORTS = {"pickle", "cPickle", "marshal", "shelve", "dill", "yaml", "imp"}
FORBIDDEN_CALLS = {"eval", "exec", "compile", "__import__"}


def calls(path: Path) -> Iterator[tuple[int, str]]:
    """Yield the line and the name of each call of a plain or dotted name, such as `open` or `time.time`."""
    for node in nodes(path):
        if isinstance(node, ast.Call) and (name := dotted(node.func)):
            yield node.lineno, name


def dotted(node: ast.expr) -> str:
    """Return `a.b.c` as it is written, or "" if the expression is not a dotted name."""
    if isinstance(node, ast.Name):
        return node.id
    if isinstance(node, ast.Attribute) and (before := dotted(node.value)):
        return f"{before}.{node.attr}"
    return ""


def offenders(found: dict[str, set[str]]) -> dict[str, set[str]]:
    """Return only the entries with findings, so that a failure shows all of them."""
    return {name: wrong for name, wrong in found.items() if wrong}


def test_the_scan_covers_all_packages() -> None:
    assert {"coord", "coord._consensus.raft.core", "coord.transports.base", "coord.metrics.collector"} <= SOURCES.keys()
    assert "tests/pure/repository/test_layout.py" in TESTS


def test_the_mapped_directories_are_imported_through_coord() -> None:
    """`import transports` works in the repository by accident, and gives a second copy of every class."""
    # Parse only the files with a matching line, because parsing all tests is slow.
    statement = re.compile(r"^\s*(import|from)\s+([\w. ]+,\s*)*(transports|metrics)\b", re.MULTILINE)
    assert statement.search("    import os, metrics.collector\n")
    suspects = [path for path in EVERY_FILE if statement.search(text(path))]
    mapped = {"transports", "metrics"}
    assert not offenders({relative(path): {name.split(".")[0] for name in imports(path)} & mapped for path in suspects})


def test_only_one_function_creates_threads() -> None:
    """It chooses their context, which they would otherwise inherit on free-threaded Python."""
    names = {"threading.Thread", "threading.Timer", "Thread"}
    creators = {module for module, path in SOURCES.items() if any(name in names for _, name in calls(path))}
    # The simulated disk's thread is a placeholder that never starts.
    assert creators == {"coord._platform.own_threads", "coord.testing.disk"}


def test_there_are_no_import_cycles() -> None:
    """Imports for annotations count too."""
    ours = {name: imports(path) & SOURCES.keys() for name, path in SOURCES.items()}
    assert len(list(TopologicalSorter(ours).static_order())) == len(SOURCES)


#: The imports that close a cycle between packages, as the importer and the imported package, with the reasons.
BACKWARD_IMPORTS = {
    ("coord._member.admission", "coord._member.elastic"): "a full elastic group admits a process only as a spare",
    ("coord._extensions.jobs.operations", "coord._extensions.jobs.sets"): "an item is paused and removed like any job",
    ("coord._extensions.jobs.triggers", "coord._extensions.jobs.sets"): "an item is triggered like any job",
    ("coord._extensions.jobs.schedule", "coord._extensions.jobs.sets"): "schedules and sets share their names",
    ("coord._extensions.jobs.timer", "coord._extensions.jobs.sets"): "one timer starts schedules and items",
    ("coord.contrib.django.management.commands.coord", "coord.cli"): "Django finds `manage.py coord` only in its app",
}


def siblings(importer: str, target: str) -> tuple[str, str] | None:
    """Return the two children of one package that contain the modules. None if one module contains the other."""
    left, right = importer.split("."), target.split(".")
    for length, (one, other) in enumerate(zip(left, right, strict=False), 1):
        if one != other:
            return ".".join(left[:length]), ".".join(right[:length])
    return None


def test_packages_import_one_way() -> None:
    """At every depth, the packages and modules of a directory form no cycle."""
    graph: dict[str, set[str]] = {}
    excepted = set()
    for name, path in SOURCES.items():
        for target in imports(path) & SOURCES.keys():
            if (pair := siblings(name, target)) is None:
                continue
            if (name, pair[1]) in BACKWARD_IMPORTS:
                excepted.add((name, pair[1]))
            else:
                graph.setdefault(pair[0], set()).add(pair[1])
    assert "coord._platform" in graph["coord._logs"]
    TopologicalSorter(graph).prepare()  # raises CycleError, which names the cycle
    assert excepted == BACKWARD_IMPORTS.keys()


def test_the_platform_layer_imports_only_the_errors() -> None:
    used = {target for name, path in SOURCES.items() if within(name, "coord._platform") for target in imports(path)}
    assert {name for name in used & SOURCES.keys() if not within(name, "coord._platform")} == {"coord.errors"}


EXTENSIONS = "coord._extensions"
#: The packages that present both the core and the extensions to users. All other packages are the core.
ABOVE_EXTENSIONS = "coord._public", "coord.aio", "coord.cli", "coord.contrib", "coord.testing"
#: The modules of the core that import an extension, and why.
EXTENSION_USERS = {
    "coord._coordinator.coordinator": "its methods create the handles of the extensions, and it lists their work",
    "coord._coordinator.health": "the documented `Health.report` and `Health.problems` include the jobs",
    "coord._coordinator.unserved": "the warning about work that no process serves includes the schedules",
    "coord._backends.control.job_listing": "a member lists the jobs for the command",
    "coord._backends.control.operations": "a member reads and writes jobs and transactions for the command",
    "coord._backends.metric_readers": "a client has no copy of the state, so it queries its jobs for the metrics",
    "coord._backends.postgres.monitoring": "PostgreSQL has no member, so each worker lists the jobs for the metrics",
}


def test_the_core_imports_no_extension() -> None:
    found = {
        name
        for name, path in SOURCES.items()
        if not any(within(name, package) for package in (EXTENSIONS, *ABOVE_EXTENSIONS))
        and any(within(target, EXTENSIONS) for target in imports(path))
    }
    assert found == EXTENSION_USERS.keys()


def registrations(source: ast.Module) -> set[str]:
    """Return the top-level statements that only have a side effect, such as a call or an assignment to an attribute."""
    return {
        ast.unparse(node)
        for node in source.body
        if isinstance(node, ast.AugAssign | ast.For | ast.With)
        or (isinstance(node, ast.Expr) and not isinstance(node.value, ast.Constant))
        or (
            isinstance(node, ast.Assign) and any(isinstance(one, ast.Attribute | ast.Subscript) for one in node.targets)
        )
    }


def test_no_extension_registers_itself_at_import() -> None:
    """`Coordinator` lists the background work, so a reader finds all of it in one place."""
    assert len(registrations(ast.parse("register(work)\nKINDS['job'] = work\nKINDS += [work]\nname = work()"))) == 3
    assert not offenders(
        {name: registrations(tree(path)) for name, path in SOURCES.items() if within(name, EXTENSIONS)}
    )


#: Ways to import without a statement, or to change a module or an object's class at run time.
HIDDEN = {"import_module", "__import__", "__builtins__", "__class__", "globals"}


def hidden(source: ast.AST) -> set[str]:
    used = {getattr(node, "id", None) or getattr(node, "attr", None) for node in ast.walk(source)}
    used |= {node.name for node in ast.walk(source) if isinstance(node, ast.alias)}
    from_modules = {
        node.slice.value
        for node in ast.walk(source)
        if isinstance(node, ast.Subscript)
        and dotted(node.value) == "sys.modules"
        and isinstance(node.slice, ast.Constant)
    }
    return used & HIDDEN | {name for name in from_modules if within(name, "coord")}


def test_every_import_is_a_statement() -> None:
    """Otherwise the tests of layers and cycles would miss it."""
    for line in (
        "from importlib import import_module as load",
        "globals().update(x)",
        "sys.modules['coord._entry_points.node']",
    ):
        assert hidden(ast.parse(line))
    found = offenders({name: hidden(tree(path)) for name, path in SOURCES.items()})
    assert found == {
        "coord.cli.jobs.application": {"import_module"},
        "coord._features.usage.streams": {"__class__"},  # a proxy of the server's callables, and not of a module
    }


#: The modules whose functions may import without blocking forks, and the reasons.
UNGUARDED_IMPORTERS = {
    "coord": "only the command, whose main thread loads the library",
    "coord._features.fencing.sqlite": "FenceGuard.sqlite has already imported sqlite3",
    "coord._platform.forks": "in a new child, which has only one thread",
    "coord._process.uwsgi": "in uWSGI's master, on the thread that forks",
    "coord.contrib.asgi": "on the thread of Twisted's reactor",
    "coord.contrib.django.urls": "on the thread of a request, and the import may load the application's modules",
}


def has_unguarded_import(node: ast.AST, is_in_function: bool = False) -> bool:
    if isinstance(node, ast.Import | ast.ImportFrom):
        return is_in_function
    if isinstance(node, ast.With):
        managers = [ast.unparse(item.context_expr) for item in node.items]
        if any(manager.startswith(("forks.importing(", "loading(")) for manager in managers):
            return False
    is_in_function |= isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    return any(has_unguarded_import(child, is_in_function) for child in ast.iter_child_nodes(node))


def test_a_function_imports_only_while_forks_are_blocked() -> None:
    """A child would inherit the import's lock. Commands and the test kit import on their main thread."""
    exempt = ("coord.cli", "coord.testing")
    found = {name for name, path in SOURCES.items() if not name.startswith(exempt) and has_unguarded_import(tree(path))}
    assert found == UNGUARDED_IMPORTERS.keys()


def test_no_module_uses_the_private_names_of_another() -> None:
    """A name that starts with an underscore belongs to its module. Other modules must use public names."""
    found = {}
    for name, path in SOURCES.items():
        own = own_names(path)
        reached = {
            f"line {node.lineno}: {node.value.id if isinstance(node.value, ast.Name) else '...'}.{node.attr}"
            for node in nodes(path)
            if isinstance(node, ast.Attribute)
            and is_private(node.attr)
            and node.attr not in own
            and node.attr in PRIVATE_NAMES
            and ast.unparse(node.value) not in {"self", "cls", "super()", "os", "sys"}
        }
        taken = {
            f"line {node.lineno}: {node.module}.{alias.name}"
            for node in nodes(path)
            if isinstance(node, ast.ImportFrom) and within(node.module or "", "coord")
            for alias in node.names
            if is_private(alias.name) and alias.name != "_version"
        }
        found[name] = reached | taken
    assert not offenders(found)


def is_private(name: str) -> bool:
    return name.startswith("_") and not name.startswith("__")


def own_names(path: Path) -> set[str]:
    """Return the names that a module defines, including the attributes that it sets on `self`."""
    found = set()
    for node in nodes(path):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            found.add(node.name)
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            found.add(node.id)
        elif isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and dotted(node.value) == "self":
            found.add(node.attr)
    return found


#: The private names of this project. `test_foreign_private_names` covers those of other libraries.
PRIVATE_NAMES = {name for path in SOURCES.values() for name in own_names(path) if is_private(name)}


def test_pure_modules_have_no_access_to_io() -> None:
    found = {}
    pure = {name: path for name, path in SOURCES.items() if any(within(name, package) for package in PURE)}
    assert "coord._consensus.raft.core" in pure
    for name, path in pure.items():
        used = {target for target in imports(path, types_too=False) if target.split(".")[0] not in PURE_LIBRARY}
        called = {call for _, call in calls(path)} & {"open", "print", "input", "hash", "id"}
        called -= {"hash"} if name in HASHES_FOR_DICTS_ONLY else set()
        if "datetime" in used and "from datetime import timedelta\n" in path.read_text():
            used.remove("datetime")  # that class cannot read a clock
        found[name] = used - pure.keys() | called
    assert not offenders(found)


#: `hash()` of a str differs from process to process, so nothing replicated may depend on it. These define `__hash__`,
#: except for `values`, which has a hash table of the values that it has checked.
HASHES_FOR_DICTS_ONLY = {
    "coord._consensus.machine.values",
    "coord._consensus.raft.batch",
    "coord._consensus.raft.membership",
}


@pytest.mark.parametrize("library", DOORS)
def test_a_library_is_imported_only_by_its_own_modules(library: str) -> None:
    users = {name for name, path in SOURCES.items() if library in {target.split(".")[0] for target in imports(path)}}
    assert users
    assert not {name for name in users if not any(within(name, door) for door in DOORS[library])}


def test_only_commands_call_the_builtin_open() -> None:
    """An application's tests may replace it with `mock_open`. Use `io.open` or `coord._platform.files`."""
    found = {
        name: {f"line {line}" for line, call in calls(path) if call in ("open", "builtins.open")}
        for name, path in SOURCES.items()
        if not within(name, "coord.cli")
    }
    assert not offenders(found)


def mockable_sleeps(source: list[ast.AST]) -> set[str]:
    """Find each use of the two names. An import of the function would keep a mock that is active at that time."""
    used = {dotted(node) for node in source if isinstance(node, ast.Attribute) and node.attr == "sleep"}
    imported = (node for node in source if isinstance(node, ast.ImportFrom))
    used |= {f"{node.module}.{alias.name}" for node in imported for alias in node.names}
    return used & {"time.sleep", "asyncio.sleep"}


def test_only_commands_use_the_standard_sleeps() -> None:
    """An application's tests may mock them. Use `coord._platform.sleeping` or `coord._concurrency.async_sleep`."""
    for line in ("time.sleep(1)", "wait = asyncio.sleep", "from time import sleep as pause"):
        assert mockable_sleeps(list(ast.walk(ast.parse(line))))
    library = {name: path for name, path in SOURCES.items() if not within(name, "coord.cli")}
    assert not offenders({name: mockable_sleeps(nodes(path)) for name, path in library.items()})


def test_forbidden_imports_calls_and_except_clauses_never_appear() -> None:
    found = {}
    for path in [*SOURCES.values(), *EXAMPLES.values()]:
        wrong = {name for name in imports(path) if name.split(".")[0] in FORBIDDEN_IMPORTS}
        for line, name in calls(path):
            if name in FORBIDDEN_CALLS or (name in WALL_CLOCKS and relative(path) not in WALL_CLOCK_USERS):
                wrong.add(f"line {line}: {name}")
        for node in nodes(path):
            if not isinstance(node, ast.ExceptHandler):
                continue
            if node.type is None:
                wrong.add(f"line {node.lineno}: a bare except")
            elif all(isinstance(child, ast.Pass) for child in node.body):
                caught = ast.unparse(node.type)
                wrong |= (
                    {f"line {node.lineno}: swallows {caught}"} if caught in {"Exception", "BaseException"} else set()
                )
        found[relative(path)] = wrong
    assert not offenders(found)


def test_every_module_has_a_docstring() -> None:
    assert not [relative(path) for path in EVERY_FILE if not begins_with_a_docstring(path)]


def begins_with_a_docstring(path: Path) -> bool:
    """Return whether the first token after comments and blank lines is a non-empty string."""
    for token in tokenize.generate_tokens(io.StringIO(text(path)).readline):
        if token.type not in (tokenize.COMMENT, tokenize.NL):
            return token.type == tokenize.STRING and bool(ast.literal_eval(token.string).strip())
    return False


def test_setup_cfg_lists_exactly_the_packages_on_disk() -> None:
    config = configparser.ConfigParser()
    config.read(ROOT / "setup.cfg")
    listed = config["options"]["packages"].split()
    mapped = dict(line.replace(" ", "").split("=") for line in config["options"]["package_dir"].split("\n") if line)
    on_disk = {name if path.name == "__init__.py" else name.rpartition(".")[0] for name, path in SOURCES.items()}
    assert listed == sorted(listed)
    assert set(listed) == on_disk
    assert all(name in SOURCES and SOURCES[name].name == "__init__.py" for name in listed)
    assert mapped == {"coord.metrics": "metrics", "coord.transports": "transports"}


def test_uv_installs_the_clone_with_the_metadata_of_setup_cfg() -> None:
    pyproject = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    config = configparser.ConfigParser()
    config.read(ROOT / "setup.cfg")
    uv = pyproject["tool"]["uv"]
    (group,) = uv["default-groups"]
    assert "project" not in pyproject
    assert pyproject["dependency-groups"][group] == [config["metadata"]["name"]]
    assert uv["sources"] == {config["metadata"]["name"]: {"path": ".", "editable": True}}
    assert uv["dependency-groups"][group]["requires-python"] == config["options"]["python_requires"]


@pytest.mark.parametrize("name", ["transports", "metrics"])
def test_the_symlinks_in_coord_point_to_the_mapped_directories(name: str) -> None:
    link = ROOT / "coord" / name
    if not link.is_symlink():
        pytest.skip("this checkout carries no links; installing works without them")
    assert link.resolve() == ROOT / name


def test_other_packages_reach_a_server_only_through_its_interface() -> None:
    """`_lifecycle` is the part of `_process` that needs the client, and so is in a higher layer."""
    servers = {"coord._process.gunicorn", "coord._process.uwsgi"}
    users = {name.split(".")[1] for name, path in SOURCES.items() if imports(path) & servers}
    assert users == {"_process", "_lifecycle"}


def test_no_module_creates_a_mutex_that_is_written_in_python() -> None:
    """An interrupt could leave it held. Use a plain lock or `InterruptSafeCondition`."""
    kinds = "(?:Condition|(?:Bounded)?Semaphore)"
    # A call, a factory that is passed by keyword, or an import that would hide both.
    raw = re.compile(rf"\bthreading\.{kinds}\(|= ?threading\.{kinds}\b|from threading import .*\b{kinds}\b")
    assert not [name for name, path in SOURCES.items() if raw.search(path.read_text("utf-8"))]


#: The functions and attributes that reach a frame, or read it.
FRAME_NAMES = re.compile(
    r"_getframe\w*|_current_frames|currentframe|get(outer|inner)frames|inspect\.(stack|trace)|capture_call_graph|walk_tb"
    r"|(walk|extract|format|print|get)_stack|(cr|gi|ag|tb)_frame|f_(back|code|generator|globals|lasti|lineno|locals)"
)
#: The modules above the platform layer that read frames, with the names that they use, and why. None of them walks the
#: caller's stack.
FRAME_READERS = {
    "coord._logs.tracebacks": ({"tb_frame", "f_globals"}, "a formatted traceback omits coord's own frames"),
    "coord._extensions.transactions.participants.driver_errors": (
        {"walk_tb", "f_globals"},
        "only its traceback shows that a built-in exception came from asyncpg",
    ),
    "coord._concurrency.event_loops": ({"get_stack"}, "an ended task keeps a stack only if it has failed"),
    "coord.aio.schedule": ({"walk_tb", "f_code"}, "only its traceback shows that an exit came from a signal handler"),
    "coord.aio.call_graph": ({"capture_call_graph", "f_code"}, "asyncio's call graph shows what another task awaits"),
}


def frame_names(source: ast.AST) -> set[str]:
    """Return the uses of `FRAME_NAMES`, including the strings that `getattr` could take."""
    used = set()
    for node in ast.walk(source):
        match node:
            case ast.Attribute(attr=name):
                used |= {name, dotted(node)}
            case ast.ImportFrom(module=module, names=aliases):
                used |= {name for alias in aliases for name in (alias.name, f"{module}.{alias.name}")}
            case ast.Constant(value=str(name)):
                used.add(name)
    return set(filter(FRAME_NAMES.fullmatch, used))


def test_only_the_platform_layer_walks_the_stack() -> None:
    """Frames differ between interpreters and compilers, so other packages only pass them on."""
    for line in ("sys._getframe(1)", "frame.f_back", "from inspect import stack", "getattr(coroutine, 'cr_frame')"):
        assert frame_names(ast.parse(line))
    found = {name: frame_names(tree(path)) for name, path in SOURCES.items() if not within(name, "coord._platform")}
    assert offenders(found) == {name: names for name, (names, _) in FRAME_READERS.items()}


def test_only_the_platform_layer_locks_files() -> None:
    found = [name for name, path in SOURCES.items() if re.search(r"\.(flock|lockf)\(", path.read_text("utf-8"))]
    assert found == ["coord._platform.posix_files"]


def test_only_the_platform_layer_and_the_transports_check_the_system() -> None:
    """`_host` is the part of the platform layer that logs."""
    found = [
        name for name, path in SOURCES.items() if re.search(r"\b(sys\.platform|os\.name)\b", path.read_text("utf-8"))
    ]
    allowed = "coord._platform.", "coord._host.", "coord.transports."
    assert [name for name in found if not name.startswith(allowed)] == []


def test_handles_reach_the_requests_the_session_and_the_failure_through_local_state() -> None:
    """Unlike `Loop.engine`, the type of `Loop.local` shows that a handle needs nothing else."""
    packages = "coord._features", "coord._extensions", "coord._coordinator", "coord.aio"
    handles = [path for name, path in SOURCES.items() if any(within(name, package) for package in packages)]
    uses = re.compile(r"\.engine\.(requests|own|lease|failure)\b")
    assert handles and [path.name for path in handles if uses.search(path.read_text(encoding="utf-8"))] == []
