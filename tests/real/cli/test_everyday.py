"""The everyday commands have the same output and exit codes on every deployment.

`TABLE` has the commands that run one after another, and selects the group with variables. The other tests act while a
command or a job is running, and mostly use flags.
"""

import json
import queue
import re
import signal
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from functools import cache, partial
from typing import NamedTuple

import pytest

from coord._extensions.recipes.shards import planner
from real.cli.deployments import DEPLOYMENTS, STORES, WITH_MEMBERS, Group, Servers
from real.cli.holding import is_gone
from support.command_line import Process, error_line, output, parsed
from support.node_group import STEADY
from support.ports import free_port
from support.slow import slow, slow_after
from support.waiting import LONG_WAIT, MAX_WAIT, until

pytestmark = pytest.mark.quick

LEAP_DAY = "0 2 29 2 *"
#: etcd cannot end a single hold.
REVOKING = *WITH_MEMBERS, "postgresql"
#: Each command that runs a program, by the name of its lock.
HOLDERS = {"l": "lock run l", "once:j": "once run j k", "election:leader": "run-if-leader --once"}


class Row(NamedTuple):
    """A command and its whole output, in which runs of spaces count as one.

    `*` matches within a line, and `...` across lines. `<name>` matches a word, which must be the same in later rows.
    Later commands can use that word too.
    """

    command: str
    out: str = ""
    code: int = 0
    err: str = ""
    #: Repeat the command until its output matches.
    eventually: bool = False


class Scenario(NamedTuple):
    rows: list[Row]
    prepare: Callable = lambda here: None
    on: tuple[str, ...] = DEPLOYMENTS


def fails(command, code, message):
    return Row(command, code=code, err=f"coord: {message}")


def declare(here, function, when=LEAP_DAY, **options):
    here.schedule("reports/nightly", when, **options)(function)
    until(lambda: here.config.keys("coord/schedule/") and here.config.keys("coord/serving/"))


def write_keys(here):
    here.config["ls/b"] = ""
    here.config["ls/a"] = [1, None]
    here.config["ls/\x1b[2J"] = "x"


def write_many_keys(here):
    """Write more keys than one transaction can delete."""
    for future in [here.config.put_async(f"cache/{number}", number) for number in range(200)]:
        future.result()
    here.config.put("cache/expiring", 1, ttl=600)
    here.config.put("cache/ephemeral", 1, ephemeral=True)
    here.config["cached"] = here.config["coord/test/key"] = 1


def fail_once(here):
    divisors = [1, 1, 1, 0]
    declare(here, lambda: 1 / divisors.pop(), tz="Asia/Tokyo")


def record_a_run(here):
    here.once("report", key="sunday")(lambda: None)()


def hold_locks(here):
    return [here.lock(name).acquire() for name in ("billing", "mail")]


def own_shards(here):
    shards = here.shards("mail", count=2)
    shards.on_assigned(lambda shard: shard.stopping.wait())
    until(lambda: shards.owners() == {0: "web", 1: "web"})


def fail_and_lead(here):
    here.schedule("bills", LEAP_DAY, immediately=True, retry=600)(lambda: 1 / 0)
    election = here.election("beat")
    election.volunteer()
    return election


JOBS = "NAME STATE RESULT STARTED TOOK NEXT WORKERS"
RUNS = "NAME KEY STATE TRIES BY BEGAN TOOK ERROR"
LOCKS = "NAME MODE PERMITS OWNER TOKEN SLOT HELD WAITING DELAYED"
BUSY = "lock 'mail' was not granted in time: held by 'web' (token <token>, for *"
ENDS = "the session of web will end within 60 s; it holds billing, mail"
PASSES = "will pass on within about 120 s (the session TTL of 60 s plus the lock-delay of 60 s)"
STATUS = (
    "failing: bills: The last attempt failed: ZeroDivisionError*\n\ngroup <group> ...\n\n"
    "ELECTION LEADER CANDIDATES LAST FAILURE\nbeat web - -"
)
ONE_PROBLEM = Row("status -o json", '{*"problem_count": 1*}', eventually=True)

TABLE = {
    "settings": Scenario(
        [
            Row("export ls/b", '{..."ls/b": ""...}'),
            fails("import absent.json", 2, "Cannot import 'absent.json': *"),
        ],
        write_keys,
    ),
    "elections": Scenario(
        [
            Row("election ls", "ELECTION LEADER FOR TOKEN CANDIDATES\nbeat web * s <token> -", eventually=True),
            Row("election transfer beat --to web", "web already leads election 'beat'."),
        ],
        fail_and_lead,
    ),
    "keys": Scenario(
        [
            Row("put k hello --if-revision 0", "<first>"),
            Row("get k", "hello"),
            Row(
                "get k -o json",
                '{"key": "k", "value": "hello", "revision": <first>, "created": <first>, "version": 1, "session": 0, '
                '"expires": null}',
            ),
            fails("put k two --if-revision 0", 1, "comparison failed: 'k' is at revision <first>; nothing was changed"),
            Row("put k two --if-revision <first> -o json", '{"key": "k", "revision": <second>}'),
            fails("delete k --if-revision <first>", 1, "comparison failed: * <second>; nothing was changed"),
            Row("get k --linearizable", "two"),
            Row("delete k"),
            fails("get k", 1, "key 'k' does not exist"),
            fails("delete k", 1, "key 'k' does not exist, so nothing was deleted"),
            Row("ls ls/", "ls/\\x1b[2J\nls/a\nls/b"),
            Row("ls -o json", '[*"ls/\\u001b[2J", "ls/a", "ls/b"]'),
            Row("ls ls/ --values", "ls/\\x1b[2J = x\nls/a = [1, null]\nls/b = "),
            Row("ls ls/ --values -o json", '{"ls/\\u001b[2J": "x", "ls/a": [1, null], "ls/b": ""}'),
            Row("ls absent/"),
            Row("delete ls/a -o json", '{"key": "ls/a", "deleted": true}'),
            Row("put k one", "<third>"),
            Row("put k 2 --json", "<fourth>", err="coord: The type of 'k' changes from str to int."),
            Row(
                "watch k --from-revision <fourth> --timeout 0.1 -o json",
                '{"kind": "put", "key": "k", "value": 2, "revision": <fourth>}',
                eventually=True,
            ),
            fails("watch --from-revision 0 --timeout 60", 2, "from_revision=0 is invalid.*"),
        ],
        write_keys,
    ),
    "prefix": Scenario(
        [
            fails("delete --prefix ''", 2, "An empty prefix would delete every key. Nothing was deleted.*"),
            fails("delete --prefix co", 2, "The prefix 'co' also covers coord's own keys*"),
            fails("delete --prefix cache/ --previous", 2, "--previous and --if-revision apply to one key*"),
            fails("delete --prefix cache/ --if-revision 0", 2, "--previous and --if-revision apply to one key*"),
            fails("delete --prefix cache/*", 2, "The prefix * is not a pattern. Nothing was deleted.*"),
            Row("delete --prefix cache/*/old", "deleted 0 keys *", err="coord: The prefix is not a pattern*"),
            Row("delete --prefix cache/", "deleted 202 keys with the prefix 'cache/'"),
            Row("delete cache/ --prefix -o json", '{"prefix": "cache/", "deleted": 0}'),
            Row("ls", "cached"),
            Row("delete --prefix coord/test/", "deleted 1 key with the prefix 'coord/test/'"),
        ],
        write_many_keys,
    ),
    "job": Scenario(
        [
            Row("job run reports/nightly", "*, attempt 1: failed: ZeroDivisionError...1 / divisors.pop()...", 1),
            Row("job ls", f"{JOBS}*\nreports/nightly failing failed *"),
            Row("job run reports/nightly", "*, attempt 2: succeeded\n worker web, *"),
            Row("job run reports/nightly", "...--again..."),
            Row("job run reports/nightly --due '2020-02-29 02:00' -o json", '{*"key": "2020-02-28T17:00:00+00:00"*}'),
            fails("job run reports/nightly --due 2020-03-01", 2, "*previous due time is 2020-02-29*"),
            Row("job show reports/nightly", "job: reports/nightly\n...ZeroDivisionError..."),
            fails("job show report/nighly", 1, "There is no job * Similar names: reports/nightly."),
            fails("job cancel reports/nightly", 1, "*not running*"),
            Row("job pause reports/nightly", "reports/nightly is paused*"),
            Row(
                "job run reports/nightly --again -o json",
                '{*"attempt": {*"worker": "web"*}',
                err="coord: * is paused.*",
            ),
            Row("job ls", f"{JOBS}\nreports/nightly paused succeeded *"),
            Row("job resume reports/nightly", "reports/nightly was resumed."),
        ],
        fail_once,
    ),
    "once": Scenario(
        [
            Row("once run report sunday -- echo again"),
            Row(
                "once run report monday -- sh -c 'echo $COORD_JOB_NAME $COORD_JOB_KEY $COORD_LOCK_TOKEN'",
                "report monday <token>",
            ),
            Row("once run report monday -- echo again"),
            Row("once run report tuesday -- sh -c 'exit 7'", code=7),
            Row(
                "once ls",
                f"{RUNS}\nreport monday done 1 * -\nreport sunday done 1 web * -\n"
                "report tuesday failed 1 * exit code 7",
            ),
            Row("once ls other", RUNS),
        ],
        record_a_run,
    ),
    "lock": Scenario(
        [
            Row("lock ls", f"{LOCKS}\nbilling exclusive 1 web *\nmail exclusive 1 web <token> 0 * 0 -"),
            fails("lock run mail --timeout 0.2 -- echo ran", 5, BUSY),
            fails("lock run mail --timeout 0 -- echo ran", 5, BUSY),
            fails("lock run mail --no-wait -- echo ran", 5, BUSY),
            Row("lock ls mail -o json", '[{"name": "mail", *"waiting": 0*}]', eventually=True),
            Row(
                "lock run free --no-wait -- sh -c 'echo $COORD_LOCK_NAME $COORD_LOCK_TOKEN $COORD_SEQUENCER; exit 7'",
                "free <own> v1:*:x:<own>:*",
                7,
            ),
            Row("lock ls free", LOCKS),
            fails("lock release free", 1, "Lock 'free' is not held.*"),
        ],
        hold_locks,
    ),
    "run-if-leader": Scenario(
        [
            Row(
                "run-if-leader --once --election e -- "
                "sh -c 'echo $COORD_ELECTION $COORD_TOKEN $COORD_SEQUENCER; exit 9'",
                "e <token> v1:*:x:<token>:*",
                9,
                "coord: elected in 'e' with token <token>: running sh\ncoord: sh exited after * s with exit code 9",
            ),
            Row("lock ls -o json", "[]"),
        ]
    ),
    "session": Scenario(
        [
            Row("session ls", "OWNER SESSION TTL LOCKS WAITING KEYS SERVES...\nweb <id> 60s billing, mail 0 0 -..."),
            Row(
                "session ls -o json",
                '[*{"owner": "web", "session": "<id>", "ttl": 60.0, "locks": ["billing", "mail"], "waiting": 0, '
                '"keys": 0, "serves": []}*]',
            ),
            fails("session end absent", 1, "No session matches 'absent'.*"),
            Row("session end <id>", f"{ENDS}\nits locks {PASSES}"),
        ],
        hold_locks,
    ),
    "release": Scenario([Row("lock release billing", f"{ENDS}\nlock 'billing' {PASSES}")], hold_locks),
    "no-revocation": Scenario(
        [fails("lock release mail --keep-session", 1, "A single hold cannot be ended on etcd*")], hold_locks, ("etcd",)
    ),
    "shards": Scenario(
        [
            Row("shards ls", "NAME PREFIX ITEMS UNOWNED MOVING OWNERS\nmail - 2 0 0 web (2)"),
            Row("shards ls mail", "ITEM OWNER TOKEN HELD MOVING TO\n0 web <first> * -\n1 web <second> * -"),
            fails("shards ls absent", 1, "There is no shard set 'absent'.*"),
        ],
        own_shards,
    ),
    "status": Scenario(
        [Row("status", STATUS, eventually=True), ONE_PROBLEM], fail_and_lead, on=(*WITH_MEMBERS, "postgresql")
    ),
    "status on etcd": Scenario(
        [Row("status", f"{STATUS}\n\nnot checked: *", eventually=True), ONE_PROBLEM], fail_and_lead, on=("etcd",)
    ),
    "members": Scenario([Row("members", "NAME VOTES ADDRESS\na yes tcp://*"), Row("leader", "a")], on=WITH_MEMBERS),
}


def matches(expected, text, words):
    """Return whether `text` matches a pattern of `Row`. If so, add its new words to `words`."""
    known = {name: re.escape(word) for name, word in words.items()}

    def translate(part):
        if not re.fullmatch(r"<\w+>", part):
            return {"*": ".*", "...": "(?s:.*)"}.get(part, re.escape(part))
        name = part[1:-1]
        if name in known:
            return known[name]
        known[name] = f"(?P={name})"
        return rf"(?P<{name}>\w+)"

    parts = re.split(r"(\*|\.\.\.|<\w+>)", expected and expected + "\n")
    if found := re.fullmatch("".join(map(translate, parts)), re.sub(" +", " ", text)):
        words.update(found.groupdict())
    return bool(found)


def check(group, row, words):
    done = group.run(re.sub(r"<(\w+)>", lambda found: words[found[1]], row.command))
    report = f"{row}\nexit code {done.returncode}\n{done.stdout}{done.stderr}"
    if done.returncode == 3 and "--timeout 0" in row.command:
        return False  # such a command has only 2 s to connect, and has done nothing
    assert done.returncode == row.code, report
    is_expected = matches(row.out, done.stdout, words) and matches(row.err, done.stderr, words)
    assert is_expected or row.eventually, report
    if not is_expected:
        print(report)
    return is_expected


@pytest.fixture(scope="module")
def servers():
    with Servers() as servers:
        yield servers


@pytest.fixture(params=DEPLOYMENTS)
def deployment(request):
    return request.param


@pytest.fixture
def group(deployment, servers):
    with ExitStack() as stack:
        yield Group(deployment, servers, stack)


def by_default_on(*default, among=DEPLOYMENTS):
    """Parametrize a test with the deployments. All but `default` are marked as slow."""
    return pytest.mark.parametrize("deployment", [*default, *slow(*(one for one in among if one not in default))])


class Takeover(NamedTuple):
    command: Process
    #: Whether the program had ended when the next holder got the lock.
    was_gone: Future


@pytest.fixture(scope="module")
def takeovers(servers):
    """Return a function that starts all `HOLDERS` in a new group, ends them, and queues for their locks.

    A lease and its lock-delay take 20 s. The first test starts the takeovers, so they pass during the other tests.
    """

    def take(rival, name, pid):
        if name == "election:leader":
            return rival.election("leader").run(lambda *_: is_gone(pid))
        with rival.lock(name):
            return is_gone(pid)

    @cache
    def start(deployment, ending):
        group = Group(deployment, servers, stack, replace(STEADY, election_timeout=(4.0, 5.0), session_ttl=10.0))
        rival = group.connect("rival")
        found = []
        for name, line in HOLDERS.items():
            command = group.start(f"""{line} --term-grace 1h -- sh -c 'trap "" TERM; echo $$; exec sleep 600'""")
            found.append(Takeover(command, pool.submit(take, rival, name, int(command.wait_for("")))))
        if ending == "killed":
            for takeover in found:
                takeover.command.process.send_signal(signal.SIGKILL)
            return found
        at = group.flags if deployment in STORES else ("-d", str(group.directory / "data"))
        for session in {lock["holders"][0]["session"] for lock in parsed("lock", "ls", *at)}:
            assert " will end within " in output("session", "end", session, *at)
        return found

    with ThreadPoolExecutor(2 * len(DEPLOYMENTS) * len(HOLDERS)) as pool, ExitStack() as stack:
        yield start


@pytest.mark.parametrize("ending", [*slow("killed"), "session-ended"])
def test_holders_can_be_ended(takeovers, deployment, ending):
    takeovers(deployment, ending)


@pytest.mark.parametrize(("name", "deployment"), [(name, one) for name in TABLE for one in TABLE[name].on])
def test_table(group, name, monkeypatch):
    monkeypatch.setattr(planner, "_STABLE_SECONDS", 0.0)  # assigns the shards without waiting for more workers
    _handles = TABLE[name].prepare(group.here)
    words = {"group": group.name}
    for row in TABLE[name].rows:
        until(partial(check, group, row, words), row.command, interval=0.1)


def test_every_everyday_command_is_tested():
    section = output("--help").partition("--- Everyday use ---")[2].partition("---")[0]
    commands = [
        {row.command.split()[0] for one in TABLE.values() if deployment in one.on for row in one.rows}
        for deployment in DEPLOYMENTS
    ]
    assert set(re.findall(r"(?m)^ {4}(\S+)", section)) == set.intersection(*commands) | {"worker"}


@pytest.mark.parametrize(("store", "code"), [("PostgreSQL", 1), ("etcd", 2)])
def test_commands_that_cannot_apply_print_one_line_without_connecting(store, code):
    url = f"{store.lower()}://127.0.0.1:{free_port()}"
    about_members = "members", "leader", "history", "transfer", "member remove a", "hash"
    for command in (*about_members, "txn ls", "register ls", "move --undo"):
        assert f"is not supported on {store}, because" in error_line(code, *command.split(), COORD_ENDPOINTS=url)


def test_doctor(group):
    done = group.run("doctor --seconds 0.05 -o json")
    assert done.stderr == ""
    report = json.loads(done.stdout)
    # The verdict depends on the machine's load.
    assert done.returncode == (report["verdict"] == "wrong")
    assert any(finding["mark"] == "ok" and group.name in finding["found"] for finding in report["findings"])


def test_worker(group):
    code = "import coord\nhere = coord.from_env()\nhere.on_leader(lambda: (yield print('leading', flush=True)))\n"
    (group.directory / "shop.py").write_text(code)
    if group.deployment == "embedded":
        group.variables.update(
            COORD_NAME="a", COORD_BIND=group.address, COORD_PEERS=f"a={group.address}", COORD_GROUP=group.name
        )
    worker = group.start("worker shop:here")
    worker.wait_for("leading")
    assert worker.end() == 0


def test_watch_prints_initial_values_and_changes(group):
    if group.deployment in STORES:
        group.variables["COORD_SECRET"] = "ab" * 32  # is ignored, because it belongs to a group with members
    first = group.here.config.put("w/a", [1])
    watch = group.start("watch w/")
    watch.wait_for("w/a")
    group.here.config["unrelated"] = 1
    second = int(output("put", "w/b", "two", **group.variables))
    assert group.here.config.get("w/b", linearizable=True) == "two"
    output("delete", "w/a", *group.flags)
    assert watch.wait_for("delete").endswith("  delete  w/a")
    assert watch.end(signal.SIGINT) == 0
    assert watch.lines[:-1] == [f"{first}  put  w/a = [1]", f"{second}  put  w/b = two"]
    assert watch.errors == ""


@by_default_on("postgresql")
def test_a_candidate_waits_for_the_leader_and_resigns_after_sigterm(group):
    election = group.here.election("leader")
    election.volunteer()
    token = until(election.leader).token
    command = group.start("run-if-leader -- sh -c 'echo $COORD_TOKEN; exec sleep 600'")
    until(lambda: parsed("lock", "ls", *group.flags)[0]["waiting"], "the command campaigns")
    assert command.lines == []
    election.close()
    assert int(command.wait_for("")) > token
    assert [lock["name"] for lock in parsed("lock", "ls", *group.flags)] == ["election:leader"]
    assert command.end() == 0
    assert parsed("lock", "ls", *group.flags) == []


@by_default_on("embedded")
def test_a_job_that_is_running_elsewhere_is_skipped(group):
    done = group.here.once("report", key="monday")(lambda: group.run("once run report monday -- echo ran"))()
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


@by_default_on("embedded", "etcd")
def test_a_pause_applies_to_the_library_and_the_command_and_is_reported(group):
    at = group.flags
    job = group.here.once("report", key="monday")(lambda: None)
    job()
    output("job", "pause", "report", "--for", "1h30m", "--reason", "mail\x1b outage", *at)
    labels = {"group": group.name, "node": "web" if group.deployment in STORES else "a", "name": "report"}
    metric = partial(group.registry.get_sample_value, "coord_job_paused_seconds", labels)
    assert job.run(key="tuesday").outcome == "paused"
    until(metric)
    output("once", "run", "report", "tuesday", *at, "--", "false")
    pause = parsed("job", "show", "report", *at)["pause"]
    assert round(pause["until"] - pause["since"]) == 5400 and "@" in pause["by"]
    assert "\x1b" not in output("job", "show", "report", *at)
    assert [parsed("job", "resume", "report", *at)["resumed"] for _ in range(2)] == [True, False]
    assert f"resumed:   by {pause['by']}" in output("job", "show", "report", *at)
    assert job.run(key="tuesday").outcome == "ran"
    until(lambda: metric() is None, seconds=3 * MAX_WAIT)  # a client that has missed the resume reloads after a minute


@by_default_on("client", among=REVOKING)
def test_cancel_ends_one_run_and_the_schedule_continues(group):
    here = group.here
    holds = queue.SimpleQueue()
    release = threading.Event()
    declare(here, lambda hold: (holds.put(hold), release.wait(3 * MAX_WAIT)), 1)
    try:
        here.config.watch("coord/serving/", callback=lambda event: release.wait(3 * MAX_WAIT))  # blocks all callbacks
        with here.lock("other"):
            first = holds.get(timeout=MAX_WAIT)
            key = parsed("job", "cancel", "reports/nightly", *group.flags)["key"]
            assert holds.get(timeout=MAX_WAIT).held() and first.lost.is_set()
        attempt = parsed("job", "show", "reports/nightly", *group.flags)["attempts"][-1]
        assert (attempt["key"], attempt["error"][:12]) == (key, "cancelled by")
    finally:
        release.set()


@by_default_on("embedded")
def test_remove_deletes_only_a_job_that_no_worker_declares(group):
    keys = partial(group.here.config.keys, linearizable=True)
    group.here.once("reports/nightly/part", key="k")(lambda: None)()
    before = keys()
    with group.connect("other") as worker:
        declare(worker, lambda: None)
        for command in ("run", "pause"):
            output("job", command, "reports/nightly", *group.flags)
        assert "still declare it" in error_line(1, "job", "remove", "reports/nightly", *group.flags)
    until(lambda: not keys("coord/serving/"))
    assert "no live worker" in group.run("job run reports/nightly --timeout 0").stderr
    output("job", "remove", "reports/nightly", *group.flags)
    assert keys() == before


@pytest.mark.parametrize("deployment", REVOKING)
def test_keep_session_ends_only_one_lock(group):
    billing, mail = hold_locks(group.here)
    token = billing.token
    said = output("lock", "release", "billing", "--keep-session", *group.flags)
    assert said.splitlines() == [
        f"the hold of web with token {token} was revoked",
        "lock 'billing' " + PASSES.replace("within", "as soon as its holder confirms the loss, and otherwise within"),
    ]
    assert group.here.lock("billing").acquire(timeout=MAX_WAIT)
    assert billing.lost.is_set() and mail.held()


@by_default_on("embedded")
def test_release_takes_all_locks_from_a_worker_that_hangs(group):
    hung = group.connect("hung", replace(STEADY, session_ttl=5.0))
    holds = [hung.lock(name, lock_delay=0).acquire() for name in ("billing", "mail")]
    said = output("lock", "release", "billing", *group.flags)
    assert "it holds billing, mail" in said and "lock 'billing' will pass on within about 5 s" in said
    assert all(hold.lost.wait(MAX_WAIT) for hold in holds)
    assert group.here.lock("billing").acquire(timeout=MAX_WAIT)


@pytest.mark.parametrize("ending", slow_after(1, ["killed", "session-ended"]))
def test_the_program_ends_before_another_holder_gets_the_lock(takeovers, deployment, ending):
    for name, takeover in zip(HOLDERS, takeovers(deployment, ending), strict=True):
        assert takeover.was_gone.result(LONG_WAIT), name
        code = takeover.command.wait()
        if ending == "killed":
            assert code == -signal.SIGKILL, name
        else:
            # `once run` cannot write after its session has ended, which happens immediately on etcd.
            assert code == (1 if "could not be recorded" in takeover.command.errors else 128 + signal.SIGKILL), name
