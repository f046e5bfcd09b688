"""A second hook, or a namesake of a schedule, is refused. Only a redeclaration of the same function replaces it."""

import asyncio
import importlib
import sys
import types
from functools import partial

import pytest

import coord
import coord.aio
from coord._extensions.jobs.definition import DECLARED
from coord._extensions.jobs.sets.definition import SETS
from coord._features.calls.caller import caller_of
from coord._process import frameworks
from support.node_group import STEADY
from support.waiting import until

HOOKS = """
from project import calls, declare

def create(label):
    {prefix}def work(leadership):
        calls.append(label)
    return declare(work)
"""
JOBS = """
from project import declare

@declare
{prefix}def cleanup(item=None): ...
"""


@pytest.fixture(params=["", "async "], ids=["sync", "async"])
def prefix(request):
    return request.param


@pytest.fixture
def here(prefix):
    with coord.Node(registry=None, options=STEADY) as node:
        yield coord.aio.Coordinator(node) if prefix else node


@pytest.fixture
def project(monkeypatch, tmp_path, prefix):
    """Return a module whose `load` imports a source as a new module. Redeclarations behave as in production."""

    def load(name, source):
        (tmp_path / f"{name}.py").write_text(source.format(prefix=prefix))
        importlib.invalidate_caches()
        return importlib.import_module(name)

    project = types.ModuleType("project")
    project.load = load
    project.calls = []
    monkeypatch.setitem(sys.modules, "project", project)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(frameworks, "is_under_test", lambda inherited: False)
    yield project
    for name in "orders", "tickets":
        sys.modules.pop(name, None)


@pytest.fixture(params=["on_leader", "on_elected"])
def hooks(request, project, here):
    def on_elected(function):
        election.on_elected(function)
        election.volunteer()
        return function

    election = here.election("leader")
    project.declare = here.on_leader if request.param == "on_leader" else on_elected
    return project.load("orders", HOOKS)


def test_a_second_function_is_refused_even_after_the_first_has_returned(project, hooks):
    async def main():
        first = hooks.create("first")
        await asyncio.to_thread(until, lambda: project.calls)
        with pytest.raises(coord.ConfigurationError, match=r"Call both from one function, or .* its own election"):
            hooks.create("second")
        assert project.declare(first) is first, "the very same function is not a second one"

    asyncio.run(main())
    assert project.calls == ["first"]


@pytest.mark.parametrize("place", ["test", "notebook", "reload"])
def test_only_a_redeclaration_replaces_a_hook(project, hooks, monkeypatch, place):
    async def main():
        hooks.create("old")
        await asyncio.to_thread(until, lambda: project.calls)
        if place == "test":
            monkeypatch.setattr(frameworks, "is_under_test", lambda inherited: True)
        elif place == "notebook":
            monkeypatch.setitem(sys.modules, "IPython", types.SimpleNamespace(get_ipython=object))
        else:
            importlib.reload(hooks)
        hooks.create("new")
        await asyncio.to_thread(until, lambda: "new" in project.calls)
        with pytest.raises(coord.ConfigurationError, match="second"):
            project.load("tickets", HOOKS).create("namesake")

    asyncio.run(main())
    assert project.calls == ["old", "new"]


def test_two_lambdas_are_different_functions_in_a_test(here):
    here.on_leader(lambda: (yield))
    with pytest.raises(coord.ConfigurationError, match="second on_leader function"):
        here.on_leader(lambda: (yield))


@pytest.mark.parametrize("kind", ["schedule", "schedule_set"])
def test_a_namesake_from_another_file_needs_replace(project, here, kind):
    decorator = partial(getattr(here, kind), "cleanup", *["@yearly"] * (kind == "schedule"))
    project.declare = lambda function: decorator()(here.locked("cleanup")(function))
    orders = project.load("orders", JOBS)
    importlib.reload(orders)
    with pytest.raises(coord.ConfigurationError, match=r"orders\.py.*tickets\.py.*replace=True"):
        project.load("tickets", JOBS)
    project.declare = lambda function: decorator(replace=True)(function)
    project.load("tickets", JOBS)
    project.declare = lambda function: decorator()(function)
    with pytest.raises(coord.ConfigurationError, match="declared twice"):
        importlib.reload(orders)
    getattr(here, "sync", here).unschedule("cleanup")
    importlib.reload(orders)


@pytest.mark.parametrize("kind", ["schedule", "schedule_set"])
@pytest.mark.parametrize("place", ["test", "notebook", "reload"])
def test_a_loop_cannot_declare_one_schedule_for_two_tenants(project, here, monkeypatch, caplog, kind, place):
    def declare(function):
        getattr(here, kind)("invoices", *["@yearly"] * (kind == "schedule"))(function)
        return function

    def declared():
        caller = caller_of(getattr(here, "sync", here))
        return (DECLARED.get(caller) | SETS.get(caller))["invoices"]

    project.declare = declare
    tenants = project.load("orders", HOOKS.replace("work(leadership)", "work(item=None)"))
    first = tenants.create("acme")
    declare(first)  # the very same function loses no work
    before = declared()
    with pytest.raises(coord.ConfigurationError, match=r"'invoices' is declared twice.*replace=True"):
        tenants.create("globex")
    assert declared() is before
    if place == "test":
        monkeypatch.setattr(frameworks, "is_under_test", lambda inherited: True)
    elif place == "notebook":
        monkeypatch.setitem(sys.modules, "IPython", types.SimpleNamespace(get_ipython=object))
    else:
        importlib.reload(tenants)
    tenants.create("globex")
    assert declared() is not before and "invoices" not in caplog.text


def test_a_notebook_declares_a_schedule_again_from_another_cell(project, here, prefix, monkeypatch):
    monkeypatch.setitem(sys.modules, "IPython", types.SimpleNamespace(get_ipython=object))
    project.declare = lambda function: here.schedule("cleanup", "@yearly")(function)
    namespace = {"__name__": "__main__"}
    for cell in "<cell 1>", "<cell 2>":
        exec(compile(JOBS.format(prefix=prefix), cell, "exec"), namespace)


def test_a_reload_may_declare_an_equal_partial_of_an_imported_function(project, here):
    project.declare = lambda function: here.schedule("cleanup", "@yearly")(function)
    tickets = project.load("tickets", "{prefix}def cleanup(days): ...")
    source = "import functools, project, tickets\nproject.declare(functools.partial(tickets.cleanup, days=3))"
    importlib.reload(project.load("orders", source))
    with pytest.raises(coord.ConfigurationError, match="declared twice"):
        project.declare(partial(tickets.cleanup, days=4))
