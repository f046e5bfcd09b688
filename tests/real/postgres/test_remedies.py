"""`coord doctor` gives each fault of PostgreSQL its own remedy, and that remedy works."""

import re
import secrets
import subprocess
from pathlib import Path

import pytest

import coord
from coord._backends.postgres.address import parse
from coord._backends.postgres.login import log_in
from real.postgres.doctor import findings
from support.command_line import output
from support.databases import program
from support.pages import run_shell
from support.ports import free_port
from support.waiting import MAX_WAIT


@pytest.mark.parametrize(
    ("fault", "remedy", "repair"),
    [("CONNECTION LIMIT 0", "raise its CONNECTION LIMIT", "CONNECTION LIMIT 9"), ("NOLOGIN", "LOGIN", "LOGIN")],
)
def test_a_role_that_cannot_log_in(postgres, fault, remedy, repair):
    role = f"role_{secrets.token_hex(4)}"
    postgres.ask(f"CREATE ROLE {role} LOGIN IN ROLE app")
    postgres.ask(f"ALTER ROLE {role} {fault}")
    url = f"postgresql://{role}@127.0.0.1:{postgres.port}/one"
    assert remedy in findings("--endpoints", url)[1]["database"]["fix"]
    postgres.ask(f"ALTER ROLE {role} {repair}")
    assert findings("--endpoints", url)[1]["database"]["mark"] != "wrong"


def test_a_stopped_server():
    found = findings("--endpoints", f"postgresql://app@127.0.0.1:{free_port()}/one")[1]["database"]
    assert found["fix"] == "Start the server, or correct the host and port in the address."
    assert "pool" not in found["found"]


@pytest.mark.parametrize(
    ("tables", "owner"),
    [("coord.log, coord.snapshot", "app"), ("coord.snapshot", "root")],
    ids=["both tables", "one table, and a role that may not create a schema"],
)
def test_both_ways_out_after_the_tables_were_dropped(postgres, connect, tmp_path, tables, owner):
    name = f"db_{secrets.token_hex(4)}"
    postgres.ask(f"CREATE DATABASE {name} OWNER {owner}")
    url, admin_url = (f"postgresql://{role}@127.0.0.1:{postgres.port}/{name}" for role in ("app", "root"))
    if owner != "app":
        postgres.ask(output("schema", "--role", "app"), name)
    with connect(url) as here:
        here.config.put("k", "dumped", timeout=MAX_WAIT)
    subprocess.run([program("pg_dump"), "-Fc", "-f", tmp_path / "FILE", admin_url], check=True, timeout=MAX_WAIT)

    def drop_and_follow(way):
        postgres.ask(f"DROP TABLE {tables}", name)
        with pytest.raises(coord.Unavailable) as refused:
            log_in(parse(url), may_install=True)
        fix = findings("--endpoints", url)[1]["database"]["fix"]
        assert fix.removesuffix(".") in str(refused.value)
        assert '"A restore on PostgreSQL"' in fix, "the backup that the manual recommends is not a dump"
        (sentence,) = [one for one in fix.split(". ") if one.startswith(way)]
        variables = f"PATH={Path(program('psql')).parent}:$PATH", f"ADMIN_URL={admin_url}"
        quiet = "export PGOPTIONS=-cclient_min_messages=warning"
        run_shell("\n".join([*variables, quiet, *re.findall("`(.*?)`", sentence)]), tmp_path)

    drop_and_follow("To restore")
    with connect(url) as here:
        assert here.config.get("k", timeout=MAX_WAIT) == "dumped"
    drop_and_follow("To start empty")
    with connect(url) as here:
        assert here.config.get("k", timeout=MAX_WAIT) is None
        assert here.config.put("k", "new", timeout=MAX_WAIT)
