"""Only `coord._consensus.raft` changes the state of the Raft core.

All other code reads it, or calls an input of `Core`.
"""

import ast

import pytest

from support.checkout import ROOT

RAFT = ROOT / "coord" / "_consensus" / "raft"
#: The inputs that `Core` inherits from `State`. Its own public methods are inputs too.
INHERITED_INPUTS = {"propose", "halt"}
CONTAINER_MUTATORS = {
    *("add", "append", "appendleft", "clear", "discard", "extend", "insert", "pop", "popitem", "popleft", "remove"),
    *("reverse", "setdefault", "sort", "update"),
}


def is_reached_from(node, roots):
    """Return whether an expression is a chain of attributes, items and method calls that includes a name in `roots`."""
    while isinstance(node, ast.Attribute | ast.Subscript | ast.Call | ast.NamedExpr):
        if isinstance(node, ast.Attribute) and node.attr in ("core", "_core"):
            return True
        node = node.func if isinstance(node, ast.Call) else node.value
    return isinstance(node, ast.Name) and node.id in roots


def bindings(function):
    """Yield (target, value) for each assignment and loop in `function`."""
    for node in ast.walk(function):
        if isinstance(node, ast.Assign):
            pairs = [(target, node.value) for target in node.targets]
        elif isinstance(node, ast.AnnAssign | ast.NamedExpr):
            pairs = [(node.target, node.value)]
        elif isinstance(node, ast.For | ast.comprehension):
            pairs = [(node.target, node.iter)]
        else:
            continue
        for target, value in pairs:
            targets = target.elts if isinstance(target, ast.Tuple) else [target]
            is_parallel = isinstance(target, ast.Tuple) and isinstance(value, ast.Tuple)
            yield from zip(targets, value.elts if is_parallel else [value] * len(targets), strict=False)


def changes(function, root, mutators):
    """Yield the nodes in `function` that change the object named `root`, directly or through local variables."""
    roots, count = {root}, 0
    while count < len(roots):
        count = len(roots)
        roots |= {t.id for t, value in bindings(function) if isinstance(t, ast.Name) and is_reached_from(value, roots)}
    for node in ast.walk(function):
        if isinstance(node, ast.Attribute | ast.Subscript) and not isinstance(node.ctx, ast.Load):
            changed = node.value
        elif isinstance(node, ast.Call) and getattr(node.func, "attr", "") in mutators:
            changed = node.func.value
        elif isinstance(node, ast.Call) and getattr(node.func, "id", "") in ("setattr", "delattr"):
            changed = node.args[0]
        else:
            continue
        if is_reached_from(changed, roots):
            yield node


@pytest.fixture(scope="module")
def mutators():
    """The names of all methods that change the core or one of its parts, except for the core's inputs."""
    methods = [
        method
        for path in RAFT.glob("*.py")
        for owner in ast.parse(path.read_text()).body
        if isinstance(owner, ast.ClassDef)
        for method in owner.body
        if isinstance(method, ast.FunctionDef) and (owner.name != "Core" or method.name.startswith("_"))
    ]
    found = set(CONTAINER_MUTATORS)
    while new := {method.name for method in methods if any(changes(method, "self", found))} - found:
        found |= new
    return found - INHERITED_INPUTS


def violations(source, mutators):
    functions = [
        node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    ]
    return sorted({(node.lineno, ast.unparse(node)) for one in functions for node in changes(one, "core", mutators)})


def test_nothing_outside_raft_changes_the_core(mutators):
    paths = [path for package in ("coord", "metrics", "transports") for path in (ROOT / package).rglob("*.py")]
    found = [
        f"{path.relative_to(ROOT)}:{line}: {code}"
        for path in paths
        if path.parent != RAFT and "core" in (source := path.read_text())
        for line, code in violations(source, mutators)
    ]
    assert not found, "Add an input to Core instead:\n" + "\n".join(found)


@pytest.mark.parametrize(
    "code",
    [
        "self.now = self.core.now = now",
        "replica.core.max_versions[name] = 2",
        "self.yields, core.election.due = True, 0",
        "self._core.commit += 1",
        "del core.leading.progress[name]",
        "core.gone.add(name)",
        "core.log.compact(1)",
        "core.become_follower(1, None, '')",
        "setattr(core, 'term', 1)",
        "raft, now = self.core, 0; leading = raft.leading; leading.rounds.begin(now)",
        "for name, progress in core.leading.progress.items(): progress.match = 0",
    ],
)
def test_a_change_is_detected(code, mutators):
    assert violations(f"def f():\n    {code}", mutators)


@pytest.mark.parametrize(
    "code",
    ["self.core = Core()", "core.tick(now)", "core.propose(now, [])", "seen[core.name] = core.log.term_at(1)"],
)
def test_reads_and_inputs_are_allowed(code, mutators):
    assert not violations(f"def f():\n    {code}", mutators)
