"""The `coord` command on a group in PostgreSQL."""

import logging
import secrets
import signal
import subprocess
import sys
from contextlib import ExitStack

import psycopg
import pytest

import coord
from coord.cli.main import main
from real.cli.terminal import Terminal
from real.postgres.doctor import findings
from support.command_line import Process, environment, error_line, output, parsed, run, run_forked
from support.databases import program
from support.pages import inline, run_shell
from support.pgbouncer import PGBOUNCER, PGBOUNCER_MISSING, PgBouncer
from support.ports import free_port
from support.waiting import MAX_WAIT, until

PASSWORD = "s3cr3t-pa55"


@pytest.fixture
def at(url, group):
    return "--endpoints", url, "--group", group


@pytest.fixture
def start():
    """Return a function that starts a command in a subprocess, which is killed after the test."""
    with ExitStack() as processes:

        def start(*arguments):
            process = Process(*arguments)
            processes.callback(process.end, signal.SIGKILL)
            return process

        yield start


@pytest.fixture
def empty_database(postgres):
    name = f"db_{secrets.token_hex(4)}"
    postgres.ask(f"CREATE DATABASE {name}")
    return name


def test_cron_commands_work_with_nothing_else_running(at):
    echo = "--", "sh", "-c", "echo $COORD_LOCK_TOKEN"
    tokens = [int(run_forked("lock", "run", "--no-wait", *at, "backup", *echo).stdout) for _ in range(2)]
    assert tokens[0] < tokens[1]
    runs = [run_forked("once", "run", *at, "report", "today", "--", "echo", "sent") for _ in range(2)]
    assert [(done.returncode, done.stdout, done.stderr) for done in runs] == [(0, "sent\n", ""), (0, "", "")]
    assert [(row["name"], row["state"]) for row in parsed("once", "ls", *at)] == [("report", "done")]
    output("job", "pause", "report", *at)
    assert "paused" in output("job", "ls", *at)
    assert parsed("status", *at)["sessions"] == []


@pytest.mark.slow
def test_the_first_cron_run_after_a_killed_run_succeeds(url, group, start):
    at = {name: ("--endpoints", url, "--group", f"{group}-{name}") for name in ("lock", "once")}
    commands = ("lock", "run", *at["lock"], "--no-wait", "a"), ("once", "run", *at["once"], "--retry", "0", "a", "key")
    for command in commands:
        killed = start(*command, "--", "sh", "-c", "echo running; exec sleep 60")
        killed.wait_for("running")
        killed.end(signal.SIGKILL)
    # `status` only reads, so no process watches the leases run out. The lock-delay follows the TTL.
    until(lambda: parsed("status", *at["once"])["idle_s"] > 21, interval=1)
    assert "overdue" in output("status", *at["lock"])
    for process in [start(*command, "--", "echo", "again") for command in commands]:
        assert (process.wait(), process.lines, process.errors) == (0, ["again"], "")


def test_bench(at):
    done = run_forked("bench", "put", "--seconds", "0.2", "--min-rate", "0.001", "--max-p99", "600", *at)
    assert done.returncode == 0, done.stderr
    assert parsed("ls", *at) == []


def test_status_shows_the_sessions(connect, at, start):
    worker = connect(name="worker")
    worker.config["k"] = 1
    status = parsed("status", *at)
    assert (status["keys"], status["needs_epoch"], status["grants_delayed_s"]) == (1, False, 0)
    assert [row["owner"].startswith("worker") for row in status["sessions"]] == [True]
    watch = start("status", "-w", "--interval", "0.1", *at)
    watch.wait_for("keys 1")
    worker.config["other"] = 1
    watch.wait_for("keys 2")
    assert watch.end(signal.SIGINT) == 0


def test_a_terminal_shows_that_there_are_no_problems(connect, at):
    def screen():
        with ExitStack() as stack:
            terminal = Terminal("status", *at)
            stack.callback(terminal.end)
            assert terminal.wait() == 0, terminal.shown
            return [line.rstrip() for line in terminal.screen()]

    here = connect(options=coord.Options(session_ttl=MAX_WAIT))
    here.once("report", key="k")(lambda: None)()
    assert screen()[0] == "no problems"
    assert output("status", *at).startswith("group "), "scripts may read the first line"
    output("job", "pause", "report", *at)
    assert "no problems" not in screen()


def test_status_and_doctor_do_not_start_a_group(connect, postgres, at, group):
    connect(group="another")
    assert "There is no group" in error_line(1, "status", *at)
    code, found = findings(*at)
    assert (code, found["database"]["mark"], found["group"]["mark"]) == (0, "ok", "warning")
    assert postgres.ask(f"SELECT count(*) FROM coord.log WHERE group_name = '{group}'", "one") == [0]


def test_doctor_checks_the_server(connect, at, pgbouncer, group):
    connect().config["k"] = 1
    code, found = findings(*at)
    assert (code, found["durability"]["found"], found["group"]["mark"]) == (0, "fsync is off", "ok")
    assert "has 1 keys and 1 sessions" in found["group"]["found"]
    _, found = findings("--endpoints", f"postgresql://app@127.0.0.1:{pgbouncer.port}/one", "--group", group)
    assert (found["notify"]["mark"], found["group"]["mark"]) == ("warning", "ok")


def test_doctor_does_not_create_the_schema(postgres, empty_database):
    code, found = findings("--endpoints", f"postgresql://root@127.0.0.1:{postgres.port}/{empty_database}")
    assert (code, found["database"]["mark"]) == (0, "warning")
    assert postgres.ask("SELECT 1 FROM pg_namespace WHERE nspname = 'coord'", empty_database) == []
    code, found = findings("--endpoints", f"postgresql://root@127.0.0.1:{postgres.port}/absent")
    assert (code, found["database"]["mark"]) == (1, "wrong")


def test_commands_offer_a_restore_if_the_schema_is_missing(postgres, empty_database):
    at = "--endpoints", f"postgresql://root@127.0.0.1:{postgres.port}/{empty_database}"
    advice = "restore the schema coord"
    assert advice in error_line(1, "status", *at)
    assert advice in run("ls", *at).stderr
    assert advice in findings(*at)[1]["database"]["fix"]


def test_doctor_fails_if_the_role_cannot_create_the_schema(postgres, empty_database):
    at = "--endpoints", f"postgresql://app@127.0.0.1:{postgres.port}/{empty_database}"
    code, found = findings(*at)
    assert code == 1 and "may not create it" in found["database"]["found"]
    assert "restore the schema coord" in found["database"]["fix"]
    postgres.ask("CREATE SCHEMA coord AUTHORIZATION app", empty_database)
    assert findings(*at)[0] == 0


def test_flags_for_a_database_are_not_ignored(url, tmp_path):
    assert "must be a postgresql://" in error_line(
        2, "snapshot", "save", f"{tmp_path}/f", "--endpoints", f"ipc://{tmp_path}/a"
    )
    assert "--group selects" in error_line(2, "status", "-d", str(tmp_path), "--group", "g")
    assert "cannot be combined" in error_line(2, "status", "-d", str(tmp_path), "--endpoints", url)


@pytest.mark.parametrize("database", ["one", "absent", "one?unknown=1"])
def test_no_output_contains_the_password(postgres, group, tmp_path, caplog, database):
    caplog.set_level(logging.DEBUG)
    url, file = f"postgresql://app:{PASSWORD}@127.0.0.1:{postgres.port}/{database}", str(tmp_path / "file")
    commands = ["put k v", "session ls", "status", "doctor", f"snapshot save {file}", f"snapshot restore {file}"]
    for command in [*commands, "hash", "wal verify x", f"move --to {url}"]:
        for form in ("table", "json"):
            done = run(*command.split(), "--endpoints", url, "--group", group, "-o", form)
            assert done.stdout + done.stderr
            assert PASSWORD not in done.stdout + done.stderr + caplog.text, command
    assert PASSWORD not in run(f"--endpoints={url}", "ls").stderr


def test_manage_py_uses_the_database(connect, url, group, tmp_path):
    pytest.importorskip("django")
    connect().config["greeting"] = "hello"
    (tmp_path / "project.py").write_text("SECRET_KEY = 'x'\nINSTALLED_APPS = ['coord.contrib.django']\n")
    done = subprocess.run(
        [sys.executable, "-m", "django", "coord", "get", "greeting", "--settings", "project"],
        env=environment(COORD_ENDPOINTS=url, COORD_GROUP=group),
        **{"cwd": tmp_path, "capture_output": True, "text": True, "timeout": MAX_WAIT},
    )
    assert (done.stdout, done.returncode) == ("hello\n", 0), done.stderr


def test_the_printed_schema_is_enough_for_a_role_that_cannot_create(postgres, empty_database):
    role = 'web "$install$"; app'
    postgres.ask('CREATE USER "web ""$install$""; app"')
    at = "--endpoints", f"postgresql://web%20%22%24install%24%22%3B%20app@127.0.0.1:{postgres.port}/{empty_database}"
    assert "coord schema --role" in error_line(2, "put", "k", "v", *at)
    psql = [program("psql"), "-Xq", "-v", "ON_ERROR_STOP=1", "-h", "127.0.0.1", "-p", str(postgres.port), "-U", "root"]
    for arguments in [(), ("--role", role), ("--role", role)]:
        script = output("schema", *arguments)
        subprocess.run([*psql, empty_database], input=script, text=True, check=True, timeout=MAX_WAIT)
    assert run("put", "k", "v", *at).returncode == 0
    assert output("get", "k", *at) == "v\n"
    assert "--role must have" in error_line(2, "schema", "--role", "")


def test_the_guides_pipeline_installs_the_schema_under_a_running_worker(postgres, empty_database, connect, tmp_path):
    postgres.ask("CREATE USER shop")
    server = f"127.0.0.1:{postgres.port}/{empty_database}"
    pipeline = inline("postgresql", "coord schema --role").replace("ROLE", "shop").replace("psql", str(program("psql")))
    # psql prints its notices to stderr.
    script = f"ADMIN_URL=postgresql://root@{server}\n{pipeline} 2>&1"
    run_shell(script, tmp_path)
    here = connect(f"postgresql://shop@{server}")
    with here.lock("held", timeout=MAX_WAIT) as hold:
        run_shell(script, tmp_path)
        assert here.config.put("k", 1, timeout=MAX_WAIT)
        hold.check()


def test_schema_does_not_need_the_driver():
    code = "import sys; sys.modules['psycopg'] = None; from coord.cli.main import main; sys.exit(main(sys.argv[1:]))"

    def without_driver(*arguments):
        return subprocess.run(
            [sys.executable, "-c", code, *arguments], capture_output=True, text=True, timeout=MAX_WAIT
        )

    assert "CREATE TABLE coord.log" in without_driver("schema").stdout
    done = without_driver("status", "--endpoints", f"postgresql://127.0.0.1:{free_port()}/one")
    assert (done.returncode, "psycopg[binary]" in done.stderr) == (2, True)


@pytest.mark.slow
def test_a_single_attempt_waits_for_a_recovery(at, group, connect, postgres):
    connect().stop(MAX_WAIT)
    # A row that another transaction has rewritten looks like a restored one.
    postgres.ask(f"UPDATE coord.log SET wall = wall WHERE group_name = '{group}'", "one")
    done = run_forked("lock", "run", "report", "--timeout", "0", *at, "--", "echo", "ran")
    assert (done.returncode, done.stdout) == (0, "ran\n"), done.stderr


@pytest.mark.slow
@pytest.mark.skipif(PGBOUNCER is None, reason=PGBOUNCER_MISSING)
def test_a_full_pool_is_named_as_a_cause(postgres):
    with PgBouncer(postgres.port, defaults=True) as pooler, ExitStack() as connections:
        url = f"postgresql://app@127.0.0.1:{pooler.port}/one"
        for _ in range(20):
            connections.enter_context(psycopg.connect(url)).execute("SELECT 1")
        done = run("status", "--endpoints", f"{url}?connect_timeout=2")
    assert done.returncode
    assert "its pool is full" in done.stderr


def test_an_empty_default_group_is_reported(postgres, url, empty_database, capsys, monkeypatch):
    def is_reported(*arguments):
        assert main([*arguments, "--endpoints", f"{url.rpartition('/')[0]}/{empty_database}"]) == 0
        return "pass --group NAME" in capsys.readouterr().err

    postgres.ask(f"GRANT CREATE ON DATABASE {empty_database} TO app")
    assert is_reported("job", "ls")
    assert not is_reported("put", "k", "v") and not is_reported("delete", "k")
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    assert not is_reported("job", "ls", "--group", "coord")
    assert is_reported("put", "k", "v")
    assert not is_reported("job", "ls")
