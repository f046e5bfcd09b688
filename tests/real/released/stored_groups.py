"""Starts members and clients on the stored data, and compares their state with the recorded state."""

import json
import lzma
import shutil
import subprocess
from contextlib import closing
from datetime import UTC, datetime
from functools import cached_property
from pathlib import Path

import pytest

from support.command_line import run
from support.namespaces import Namespaces, why_no_namespaces
from support.waiting import LONG_WAIT, MAX_WAIT, until

STORED = Path(__file__).with_name("stored")


def load(name):
    return json.loads((STORED / f"{name}.json").read_bytes())


def restore(harness, name, started=None):
    """Load a dump into a new PostgreSQL server, and return the server's URL.

    started: the SQL for the server's start time. With it, the rows look as if this server had written them.
    """
    databases = pytest.importorskip("support.databases")
    (host,) = harness.deploy("postgresql")
    url = host.variables["COORD_ENDPOINTS"]
    script = lzma.decompress((STORED / f"{name}.sql.xz").read_bytes())
    if started:
        script += f"UPDATE coord.log SET started = {started}, writer = pg_current_xact_id()::xid".encode()
    subprocess.run([databases.program("psql"), "-Xq", "-v", "ON_ERROR_STOP=1", url], input=script, check=True)
    return url


def unpack_archive(name, directory):
    shutil.unpack_archive(STORED / f"{name}.tar.xz", directory)


def needs_clock(start, end):
    """Return a mark that skips a test outside the period, in UTC, in which its stored due times and TTLs are valid."""
    now = datetime.now(UTC).isoformat(" ")
    reason = f"platform: the stored data needs a clock between {start} and {end} (UTC)"
    return pytest.mark.skipif(not start <= now < end, reason=reason)


class Evaluator:
    """Evaluates Python expressions in a program that runs member.py."""

    def __init__(self, program):
        self.program = program

    def ask(self, expression):
        # Escape the characters of string literals that the locale's encoding may lack.
        reply = json.loads(self.program.ask(expression.encode("ascii", "backslashreplace").decode()))
        assert "error" not in reply, f"{expression}\n{reply['error']}"
        return reply["result"]

    def until(self, expression):
        until(lambda: self.ask(expression), expression, interval=0.1)

    def next_token(self, lock):
        return self.ask(f"node.lock({lock!r}).acquire(timeout={LONG_WAIT}).token")

    def is_valid(self, sequencer):
        return self.ask(f"bool(node.check_sequencer({sequencer!r}))")


class StoredGroup:
    """Unpacks the data of a release, and starts members and clients with the settings that it was written with."""

    def __init__(self, harness):
        self._harness = harness
        self._host = harness.host("stored")
        self.directory = self._host.directory
        #: The flags that select the group for a command.
        self.flags = ["-d", str(self.directory / "a")]

    def unpack(self, number):
        """Unpack a stored group, and return its recorded state."""
        self._number = number
        unpack_archive(f"group-v{number}", self.directory)
        return load(f"expected-v{number}")

    def start(self, name, names="abc"):
        """Start a member at its stored address."""
        first_port = 17411 if self._number == 1 else 25411
        peers = {each: f"tcp://127.0.0.1:{first_port + 'abcd'.index(each)}" for each in names}
        is_elastic = self._number in (3, 5)
        links = {"seeds": [peers[each] for each in "abc"], "voters": 3} if is_elastic else {"peers": peers}
        options = {"snapshot_entries": 500, "wal_segment_bytes": 1 << 20 if self._number == 1 else 64 << 10}
        if self._number == 5:  # an elastic group limits its clients' session_ttl to its own
            options["session_ttl"] = 300
        return self._spawn(
            "Node", self._namespace, name=name, data_dir=name, bind=peers[name], options=options, **links
        )

    def start_all(self, names="abc"):
        members = [self.start(name, names) for name in names]
        for member in members:
            member.ask("'started'")
        return members

    def open(self, **arguments):
        """Start the only member of a group on one machine."""
        member = self._spawn("open", data_dir="a", timeout=MAX_WAIT, **arguments)
        member.ask("'started'")
        return member

    def connect(self, address, session_ttl=300):
        self.flags = ["--endpoints", address, "--group", "released"]
        return self._spawn(
            "connect", addresses=address, name="a", timeout=MAX_WAIT, options={"session_ttl": session_ttl}
        )

    def command(self, *words):
        """Run a `coord` command, and return its JSON output."""
        done = run(*words, *self.flags, "-o", "json")
        assert done.returncode == 0, done.stderr + done.stdout
        return json.loads(done.stdout)

    @cached_property
    def _namespace(self):
        """The command prefix for a private network, because the stored ports may be in use on this machine."""
        if reason := why_no_namespaces():
            pytest.skip(reason)
        return self._harness.enter_context(closing(Namespaces("a"))).prefix("a")

    def _spawn(self, entry_point, prefix=(), forked=True, **arguments):
        command = Path(__file__).with_name("member.py"), entry_point, json.dumps(arguments)
        return Evaluator(self._host.start(*command, prefix=prefix, forked=forked and not prefix))


def assert_same(found, wanted):
    """Compare the values of two dicts by `repr`, which distinguishes 1 from 1.0 and from True."""
    assert found.keys() == wanted.keys(), f"missing or unexpected: {found.keys() ^ wanted.keys()}"
    for key, value in wanted.items():
        assert repr(found[key]) == repr(value), f"{key} is {found[key]!r}, not {value!r}"


def covers(found, wanted):
    """Return whether the values are equal, except that `found` may have new fields."""
    if isinstance(wanted, dict):
        return isinstance(found, dict) and all(
            key in found and covers(found[key], value) for key, value in wanted.items()
        )
    if isinstance(wanted, list):
        return isinstance(found, list) and len(found) == len(wanted) and all(map(covers, found, wanted, strict=True))
    return found == wanted
