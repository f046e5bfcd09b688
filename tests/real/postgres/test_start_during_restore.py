"""A process that starts in the middle of a restore must not create a group."""

import subprocess

import psycopg
import pytest

import coord
from coord._backends.postgres.address import parse
from coord._backends.postgres.login import log_in
from support.databases import program
from support.waiting import MAX_WAIT


def test_a_login_waits_until_the_restore_has_finished(postgres, url, connect):
    with connect() as first:
        first.config["k"] = "dumped"
    dump = subprocess.check_output([program("pg_dump"), "-Fc", "--schema=coord", url], timeout=MAX_WAIT)
    postgres.ask("DROP SCHEMA coord CASCADE", "one")

    def restore(*sections):
        options = [f"--section={section}" for section in sections]
        subprocess.run([program("pg_restore"), "-d", url, *options], input=dump, check=True, timeout=MAX_WAIT)

    with psycopg.connect(url, application_name="pg_restore"), pytest.raises(coord.Unavailable, match="pg_restore"):
        log_in(parse(url), may_install=True)
    restore("pre-data")
    with pytest.raises(coord.Unavailable, match="incomplete"):
        log_in(parse(url), may_install=True)
    restore("data", "post-data")
    assert connect().config["k"] == "dumped"
