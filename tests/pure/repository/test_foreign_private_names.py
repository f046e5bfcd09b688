"""Every use of another library's private name is listed here.

The scan has no type information. It misses a name that a class in the same module also defines, and an override of a
private name of a third-party or indirect base class.
"""

import ast
import inspect
import pkgutil
import re
import sys

import pytest

from support.checkout import ROOT

PARTICIPANTS = "coord/_extensions/transactions/participants"
#: The private names in each file, each with the one function or class that may use it.
LISTED = {
    "coord/contrib/django/_connections.py": {"_connection_pools": "forget_pools"},
    "coord/_process/frameworks.py": {
        "_target": "_target_module",
        "_inheriting": "_is_importing_main",
        "_TestState": "django_test_state",
    },
    "coord/_concurrency/threads.py": {"_condition": "LoopFuture"},
    "coord/_platform/modules.py": {"_initializing": "is_importing"},
    f"{PARTICIPANTS}/asyncpg_driver.py": {"_con": "_without_proxy"},
    f"{PARTICIPANTS}/django.py": {"_from_testcase": "_is_from_test_case"},
    f"{PARTICIPANTS}/sqlalchemy.py": {
        "_Session__binds": "binds_of",
        "_connections": "_connections",
        "_on_connect_isolation_level": "is_autocommit",
    },
    "coord/_extensions/transactions/pools.py": {"_pool": "_psycopg_pool_of"},
    "coord/_process/exit_threads.py": {
        "_register_atexit": "before_executors_close",
        "_threads_wakeups": "_is_idle_executor",
        "_threads_queues": "_is_idle_executor",
    },
    "coord/_platform/scopes.py": {"_exit_callbacks": "exit_stack_of"},
    "coord/cli/completion.py": {"_choices_actions": "_command_help"},
    "coord/cli/parser.py": {"_actions": "actions_of"},
    "coord/contrib/tooz.py": {
        "_executor": "CoordDriver._begin",
        "_hooks_elected_leader": "CoordDriver._election_hooks",
        "_joined_groups": "CoordDriver._groups_to_leave",
    },
    "metrics/collector.py": {"_collector_to_names": "_collectors_of", "_lock": "_is_free"},
}
DOCUMENTED = {"os._exit", "sys._getframe", "sys._current_frames"}
NAMEDTUPLE = {"_asdict", "_field_defaults", "_fields", "_make", "_replace"}
SELF = {"self", "cls", "super()"}
DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


def is_private(name):
    return bool(re.fullmatch(r"_\w+", name)) and not name.endswith("__") and name not in NAMEDTUPLE


def private_prefix(path):
    """Return a foreign dotted path up to its first private part, or None."""
    parts = path.split(".")
    if parts[0] in ("", "coord", "_thread"):
        return None
    return next((".".join(parts[: at + 1]) for at, part in enumerate(parts) if is_private(part)), None)


def imported(node):
    """Return the dotted path of each name that `node` imports."""
    if not isinstance(node, ast.Import | ast.ImportFrom):
        return {}
    prefix = f"{'.' * node.level}{node.module}." if isinstance(node, ast.ImportFrom) else ""
    return {alias.asname or alias.name: prefix + alias.name for alias in node.names}


def declared(cls):
    """Yield the names that the body of a class binds."""
    for node in cls.body:
        if isinstance(node, DEFINITIONS):
            yield node.name
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            yield from map(ast.unparse, getattr(node, "targets", None) or [node.target])


def members(nodes):
    """Yield the attributes that the classes among `nodes` define."""
    for node in nodes:
        if isinstance(node, ast.ClassDef):
            yield from declared(node)
        elif isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and ast.unparse(node.value) in SELF:
            yield node.attr


def inherited(cls, imports):
    """Return the attributes that a class gets from the classes of other libraries."""
    names = set()
    for base in cls.bases:
        first, dot, rest = ast.unparse(base).partition("[")[0].partition(".")
        path = imports.get(first, "coord") + dot + rest
        if (library := path.split(".")[0]) in ("coord", "typing", "abc", "enum"):
            continue
        names |= {node.attr for node in ast.walk(cls) if isinstance(node, ast.Attribute)} - set(members(ast.walk(cls)))
        if library in sys.stdlib_module_names:
            for name, value in inspect.getmembers(pkgutil.resolve_name(path)):
                names.update([name], value.__code__.co_names if inspect.isfunction(value) else ())
    return names


def accessed(node):
    """Return the receiver and the name if `node` accesses an attribute."""
    match node:
        case ast.Attribute(receiver, name):
            return receiver, name
        case ast.Call(ast.Name("getattr" | "hasattr" | "setattr" | "delattr"), [receiver, ast.Constant(name), *_]):
            return receiver, name
    return None, ""


def relevant_nodes(tree):
    """Return the nodes that can define or use a private name, parents first, each with its qualified scope."""
    found, pending = {}, [(tree, "")]
    for node, scope in pending:
        kind = type(node)
        if kind in DEFINITIONS:
            scope = f"{scope}.{node.name}".lstrip(".")
        if kind in (ast.ClassDef, ast.Import, ast.ImportFrom, ast.Constant) or str(accessed(node)[1]).startswith("_"):
            found[node] = scope
        pending += [(child, scope) for child in ast.iter_child_nodes(node) if type(child) not in (ast.Name, ast.Load)]
    return found


def uses(source):
    """Return each foreign private name in `source` with the qualified name of the function that uses it."""
    nodes = relevant_nodes(ast.parse(source))
    own, found = set(members(nodes)), set()
    imports = {name: path for node in nodes for name, path in imported(node).items()}
    foreign = {}
    for node, scope in nodes.items():
        names = [private_prefix(path) for path in imported(node).values()]
        if isinstance(node, ast.ClassDef):
            foreign[scope] = inherited(node, imports)
            names += filter(is_private, foreign[scope].intersection(declared(node)))
        elif isinstance(node, ast.Constant) and re.fullmatch(r"[a-z]\w*(\.\w+)+", str(node.value)):
            names.append(private_prefix(node.value))
        receiver, name = accessed(node)
        if name and is_private(name) and f"{(owner := ast.unparse(receiver))}.{name}" not in DOCUMENTED:
            is_inherited = any(name in foreign[cls] for cls in foreign if scope.startswith(f"{cls}."))
            names += [name] if (is_inherited if owner in SELF else name not in own) else []
        found.update((name, scope) for name in names if name)
    return found


def test_every_use_is_listed():
    unlisted, unused = [], {(file, name) for file, names in LISTED.items() for name in names}
    for path in {path.resolve() for top in ("coord", "metrics", "transports") for path in (ROOT / top).rglob("*.py")}:
        file = path.relative_to(ROOT).as_posix()
        for name, scope in uses(path.read_text(encoding="utf-8")):
            unused.discard((file, name))
            if LISTED.get(file, {}).get(name) not in (scope, scope.partition(".")[0]):
                unlisted.append(f"{file}: {name} in {scope or 'the module'}")
    assert not unlisted, (
        f"Unlisted private names: {sorted(unlisted)}. Use a public API. Otherwise, use the name in one function, add "
        "it to LISTED, and test that coord fails safe without it."
    )
    assert not unused, f"These names are no longer used: {sorted(unused)}. Remove them from LISTED."


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("def f(x): x._a = 1", {("_a", "f")}),
        ("_a = getattr(x, '_a', None)", {("_a", "")}),
        ("import a._b; from c import _d", {("a._b", ""), ("c._d", "")}),
        ("sys.modules.get('a._b')", {("a._b", "")}),
        ("from a import B\nclass C(B):\n def f(self): self._own = self._a", {("_a", "C.f")}),
        ("import threading\nclass C(threading.Event):\n def f(self): self._cond = 1", {("_cond", "C.f")}),
        ("import coord._platform; os._exit(row._replace().__class__)", set()),
    ],
)
def test_the_scan(source, expected):
    assert uses(source) == expected
