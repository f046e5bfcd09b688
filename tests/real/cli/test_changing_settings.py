"""`export`, `import`, `--previous`, the checks of types and `watch --from-revision`, on every deployment."""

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
from support.slow import slow_except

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


@pytest.mark.parametrize("group", slow_except(["embedded", "etcd"], DEPLOYMENTS), indirect=True)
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
        code = 0 if "s/t" in values else 2  # the other files have no key under the prefix
        assert "nested" not in load(group, values, "--prune", prefix, "--dry-run", code=code).stderr
    assert "'s' is a nested object" in load(group, nested, "--prune", "s").stderr
    assert stored(group, "s") == nested


def test_a_file_without_the_prefix_prunes_nothing(group):
    load(group, {"s/a": 1})
    for values, flags in ({"a": 1}, []), ({"/s/a": 1}, []), ({"a": 1}, ["--dry-run"]):
        assert "no key under 's/'" in load(group, values, "--prune", "s/", *flags, code=2).stderr
    assert stored(group, "") == {"s/a": 1}


def test_an_import_refuses_a_string_over_a_bool_or_a_number(group):
    old = {"s/bool": True, "s/int": 1, "s/float": 0.5, "s/none": None, "s/list": []}
    load(group, old)
    for key in "s/bool", "s/int", "s/float":
        errors = load(group, {"s/added": 1, key: "hunter2"}, code=2).stderr
        assert f"{key!r}: the file has a string" in errors and "hunter2" not in errors
    assert stored(group) == old
    assert "from None to str" in load(group, {"s/none": "text", "s/list": "text"}).stderr


def test_a_put_refuses_a_string_over_another_type(group, before):
    config = group.here.config
    for value in True, 1, 0.5, None, b"", [], {}:
        config["k"] = value
        error = error_line(2, "put", "k", "4711", *group.flags)
        assert "--json" in error and "4711" not in error
    error_line(2, "put", "k", "text", "--previous", *group.flags)
    assert "comparison failed" in error_line(1, "put", "k", "text", "--if-revision", "0", *group.flags)
    before("put", lambda: config.put("new", False))
    error_line(2, "put", "new", "text", *group.flags)
    assert stored(group, "") == {"k": {}, "new": False}


@pytest.mark.parametrize("group", ["embedded"], indirect=True)
def test_a_put_succeeds_on_a_string_that_keeps_changing(group, monkeypatch):
    call = ControlClient.call

    def interleave(self, operation, *arguments, **more):
        if operation == "put":
            group.here.config["k"] = "rival"
        return call(self, operation, *arguments, **more)

    monkeypatch.setattr(ControlClient, "call", interleave)
    output("put", "k", "mine", *group.flags)
    assert stored(group, "") == {"k": "mine"}


@pytest.mark.parametrize("command", [["put"], ["register", "set"]], ids=" ".join)
def test_a_constant_needs_json(workdir, command):
    for text in "true", "False", "NULL":
        assert f"Pass --json {text.lower()}" in error_line(2, *command, "k", text, "-d", str(workdir))
    assert "Pass --json false" in error_line(2, *command, "k", "-", "-d", str(workdir), stdin="false\n")


@pytest.mark.parametrize("group", ["embedded"], indirect=True)
@pytest.mark.parametrize("command", [["put"], ["register", "set"]], ids=" ".join)
def test_another_spelling_of_a_boolean_needs_json_or_an_existing_string(group, command):
    def read():
        return group.here.config.get("k") if command == ["put"] else group.here.register("k").get()

    for text, spelling in {"0": "false, --json 0", "1": "true, --json 1", "OFF": "false", "Yes": "true"}.items():
        assert f"Pass --json {spelling}" in error_line(2, *command, "k", text, *group.flags)
    assert "Pass --json false" in error_line(2, *command, "k", "-", *group.flags, stdin="no\n")
    condition = "--if-revision" if command == ["put"] else "--if-version"
    assert "Pass --json true" in error_line(2, *command, "k", "on", condition, "0", *group.flags)
    assert read() is None
    output(*command, "k", "--json", '"on"', *group.flags)
    output(*command, "k", "off", *group.flags)
    assert read() == "off"


@pytest.mark.parametrize("group", ["embedded"], indirect=True)
def test_a_boolean_is_refused_if_the_string_is_deleted_meanwhile(group, before):
    group.here.config["k"] = "on"
    before("put", lambda: group.here.config.delete("k"))
    assert "Pass --json false" in error_line(2, "put", "k", "off", *group.flags)
    assert stored(group, "") == {}


@pytest.mark.parametrize("group", ["embedded"], indirect=True)
def test_stdin_over_bytes_stays_bytes(group):
    group.here.config["k"] = b"\xff"
    group.here.register("k").set(b"\xff")
    for command in ["put"], ["register", "set"]:
        assert "has the type bytes" in error_line(2, *command, "k", "5", *group.flags)
        done = run(*command, "k", "-", *group.flags, stdin="5")
        assert (done.returncode, done.stderr) == (0, "")
    assert stored(group, "") == {"k": b"5"}
    assert group.here.register("k").get() == b"5"


@pytest.mark.parametrize("group", slow_except(["client", "postgresql"], DEPLOYMENTS), indirect=True)
def test_coords_own_keys_are_listed_only_under_their_prefix(group):
    group.here.config.put("coord/counter/a", 1)
    group.here.config.put("coordinates", 2)
    for prefix in "", "coord":
        assert output("ls", prefix, *group.flags) == "coordinates\n"
        assert parsed("ls", prefix, "--values", "--local", *group.flags) == {"coordinates": 2}
    assert output("ls", "coord/counter/", *group.flags) == "coord/counter/a\n"
    watch = group.start("watch -o json")
    watch.wait_for("coordinates")
    assert [json.loads(line)["key"] for line in watch.lines] == ["coordinates"]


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
    warning = group.run("""put k --json '"4711"'""").stderr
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


@pytest.mark.parametrize("group", ["embedded"], indirect=True)
@pytest.mark.parametrize("flags", [(), ("--json",)])
def test_a_python_constant_gets_its_json_spelling(group, flags):
    assert "write true, false or null" in run("put", "k", "None", *flags, *group.flags).stderr


def test_a_stopped_member_can_be_exported(workdir):
    with coord.Node(data_dir=workdir / "a", options=STEADY, registry=None) as node:
        node.config["k"] = 1
    assert json.loads(run("export", "-d", str(workdir / "a")).stdout) == {"k": 1}
