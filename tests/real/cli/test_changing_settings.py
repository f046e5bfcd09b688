"""`export`, `import`, `--previous`, the type warning and `watch --from-revision`, on every deployment."""

from __future__ import annotations

import json
from contextlib import ExitStack
from dataclasses import replace

import pytest

import coord
from coord._backends.control.client import ControlClient
from coord._client import watches
from real.cli.deployments import DEPLOYMENTS, Group, Servers
from support.command_line import error_line, output, parsed, run
from support.node_group import STEADY
from support.ports import free_addresses
from support.releases import unpack

VALUES = [None, True, 1, 1.0, -0.0, 2**64 - 1, "ü\r\n", b"\0\xff", {"$bytes": "AA=="}, {"z": [b""], "a": {}}]


@pytest.fixture(scope="module")
def servers():
    with Servers() as servers:
        yield servers


@pytest.fixture(params=DEPLOYMENTS)
def group(request, servers):
    with ExitStack() as stack:
        yield Group(request.param, servers, stack)


@pytest.fixture
def before(monkeypatch):
    """Return a function that runs `action` just before the command next requests `operation`."""
    actions = {}
    call = ControlClient.call

    def interleave(self, operation, *arguments, **more):
        actions.pop(operation, lambda: None)()
        return call(self, operation, *arguments, **more)

    monkeypatch.setattr(ControlClient, "call", interleave)
    return actions.__setitem__


def load(group, values, *flags, code=0):
    done = run("import", "-", *flags, *group.flags, stdin=json.dumps(values))
    assert done.returncode == code, done.stderr
    return done


def stored(group, prefix="s/"):
    return dict(group.here.config.items(prefix, linearizable=True))


def test_an_export_restores_every_type_and_only_settings(group):
    config = group.here.config
    values = {f"s/{number}": value for number, value in enumerate(VALUES)}
    for key, value in values.items():
        config[key] = value
    config.put("t/ephemeral", 1, ephemeral=True)
    config.put("t/expiring", 1, ttl=3600)
    config.put("coord/counter/a", 1)
    text = output("export", *group.flags)
    assert list(json.loads(text)) == list(values)
    assert "is empty" in load(group, {}, "--prune", "", code=2).stderr
    for prefix in "s/", "t/", "co":
        assert "deletes every setting" in load(group, {}, "--prune", prefix).stderr
    assert "export is empty" in run("export", *group.flags).stderr
    assert (stored(group), len(stored(group, "t/")), len(stored(group, "coord/counter/"))) == ({}, 2, 1)
    file = group.directory / "settings.json"
    file.write_text(text, encoding="utf-16", newline="\r\n")
    output("import", str(file), *group.flags)
    assert output("import", str(file), *group.flags) == "no changes\n"
    for key in "t/ephemeral", "t/expiring":
        assert key in load(group, {"s/0": 2, key: 2}, code=1).stderr
    assert repr(stored(group)) == repr(values)


def test_a_nested_file_does_not_prune_every_setting(group):
    old = {"s/t/a": 1, "s.a": 1}
    nested = {"s": {"t": {"a": 2}}}
    load(group, old)
    for flags in ["s/"], ["s/t/"], ["s."], ["s/", "--dry-run"]:
        assert "'s' is a nested object" in load(group, nested, "--prune", *flags, code=2).stderr
    assert stored(group, "s") == old
    for values, prefix in (nested, "s/u/"), ({"s": {}}, "s/"), ({"s": [1]}, "s/"), ({"s/t": {"a": 2}}, "s/"):
        assert "nested" not in load(group, values, "--prune", prefix, "--dry-run").stderr
    assert "'s' is a nested object" in load(group, nested, "--prune", "s").stderr
    assert stored(group, "s") == nested


def test_differences(group):
    old = {"s/gone": "x", "s/same": 1, "s/type": 1}
    new = {"s/new": None, "s/same": 1, "s/type": True}
    load(group, {**old, "other": 1})
    done = load(group, new, "--prune", "s/", "--dry-run")
    assert done.stdout == 'add     s/new = null\nchange  s/type = 1 -> true\ndelete  s/gone = "x"\n'
    assert "from int to bool" in done.stderr
    assert stored(group) == old
    assert load(group, new, "--prune", "s/").stdout == "add     s/new\nchange  s/type\ndelete  s/gone\n"
    assert stored(group) == new
    assert group.here.config.entry("s/same").version == group.here.config["other"] == 1


def test_large_imports(group, before):
    fitting = {f"s/{number:03}": 0 for number in range(127 if group.deployment == "etcd" else 128)}
    assert load(group, fitting).stderr == ""
    assert len({entry.revision for entry in group.here.config.entries("s/", linearizable=True)}) == 1
    larger = dict.fromkeys([*fitting, "s/z"], 1)
    assert "'s/z': its value" in load(group, larger | {"s/z": "x" * 70_000}, code=2).stderr
    assert stored(group) == fitting
    before("write_settings", lambda: group.here.config.put("s/z", 5))
    errors = load(group, larger, code=1).stderr
    assert "not atomic" in errors and f"applied {len(fitting)} changes" in errors
    assert load(group, larger).stdout == "change  s/z\n"
    assert "not atomic" in load(group, dict.fromkeys("abcde", "x" * 60_000)).stderr


@pytest.mark.parametrize("deployment", ["embedded", "client", "postgresql"])
def test_the_limits_are_those_of_the_group(deployment, servers):
    with ExitStack() as stack:
        options = replace(STEADY, max_value_bytes=100_000, max_transaction_bytes=110_000, max_keys=200)
        group = Group(deployment, servers, stack, options)
        group.here.config["a"] = ""
        assert "not atomic" in load(group, dict.fromkeys("ab", "x" * 70_000)).stderr
        if deployment != "client":
            assert "max_keys=200. Nothing" in load(group, dict.fromkeys(range(201)), code=2).stderr
            load(group, {f"s/old{number}": 0 for number in range(100)})
            replacement = {f"s/new{number}": 0 for number in range(150)}
            assert "old keys first" in load(group, replacement, "--prune", "s/", code=2).stderr


def test_a_concurrent_change_is_not_overwritten(group, before):
    config = group.here.config
    config["s/a"] = 1
    before("write_settings", lambda: config.put("s/a", 2))
    assert "'s/a' during the import. Nothing" in load(group, {"s/b": 3}, "--prune", "s/", code=1).stderr
    if group.deployment != "etcd":  # where only a write can add a TTL
        before("write_settings", lambda: config.renew("s/a", 3600))
        load(group, {"s/a": 3, "s/b": 3}, code=1)
    assert stored(group) == {"s/a": 2}


def test_put_delete_and_watch(group, before):
    first = group.here.config.put("k", True)
    warning = group.run("put k 4711").stderr
    assert "from bool to str" in warning and "4711" not in warning
    before("put", lambda: group.here.config.put("k", "rival"))
    assert output("put", "k", "new", "--previous", *group.flags) == '"rival"\n'
    error_line(1, "delete", "k", "--previous", "--if-revision", str(first), *group.flags)
    assert parsed("delete", "k", "--previous", *group.flags) == {"key": "k", "deleted": True, "previous": "new"}
    assert "does not exist" in error_line(1, "delete", "k", "--previous", *group.flags)
    assert output("put", "k", "last", "--previous", *group.flags) == ""
    watch = group.start(f"watch k --from-revision {first} -o json")
    watch.wait_for("last")
    assert [json.loads(line)["value"] for line in watch.lines] == [True, "4711", "rival", "new", None, "last"]


@pytest.mark.parametrize("group", ["embedded"], indirect=True)
def test_a_watch_prints_more_history_than_its_buffer_holds(group, monkeypatch):
    keys = [f"s/{number}" for number in range(9)]
    for start in 0, 3, 6:
        load(group, dict.fromkeys(keys[start : start + 3]))
    monkeypatch.setattr(watches, "BACKLOG", 4)
    watch = group.start("watch s/ --from-revision 1 -o json")
    watch.wait_for(keys[-1])
    assert [json.loads(line)["key"] for line in watch.lines] == keys


def test_huge_input_is_refused_without_a_member(workdir):
    assert "max_value_bytes" in error_line(1, "put", "k", "-", "-d", str(workdir), stdin="x" * 3_000_000)
    assert "stdin has more" in error_line(1, "put", "k", "-", "-d", str(workdir), stdin="x" * 70_000_000)


@pytest.mark.parametrize("flags", [(), ("--json",)])
def test_a_python_constant_gets_its_json_spelling(workdir, flags):
    assert "write true, false or null" in run("put", "k", "False", *flags, "-d", str(workdir)).stderr


def test_a_stopped_member_can_be_exported(workdir):
    with coord.Node(data_dir=workdir / "a", options=STEADY, registry=None) as node:
        node.config["k"] = 1
    assert json.loads(run("export", "-d", str(workdir / "a")).stdout) == {"k": 1}


def test_a_member_of_the_previous_release(workdir, start_node, tmp_path_factory):
    release = unpack("c143d80a", tmp_path_factory.getbasetemp())
    at = "-d", str(workdir / "a")
    address = next(free_addresses())
    start_node(*at, "--name", "a", "--bind", address, "--peers", f"a={address}", PYTHONPATH=str(release))
    assert "older release" in error_line(1, "export", *at)
    assert "older release" in error_line(1, "import", "-", *at, stdin="{}")
    assert "older release" in run("watch", "--from-revision", "1", "--timeout", "0.01", *at).stderr
    output("import", "-", "--endpoints", address, stdin='{"k": "old"}')
    assert output("put", "k", "new", "--previous", *at) == '"old"\n'
    assert parsed("status", *at)["control"]["dropped"] == 0
