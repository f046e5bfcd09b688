"""The commands that read the tables directly give up on a server that freezes after the login."""

from contextlib import closing

import pytest

from coord._backends.postgres import direct
from support.command_line import run
from support.tcp_proxy import TcpProxy
from support.waiting import MAX_WAIT


class Freezing(TcpProxy):
    """Forwards nothing more on a connection once its client has sent `trigger`."""

    def __init__(self, port, trigger):
        self._trigger = trigger
        super().__init__(port)

    def _forward(self, piece, upward, request):
        if upward and self._trigger in piece:
            request += b"frozen"
        return b"" if request else piece


@pytest.fixture
def frozen_at(postgres, monkeypatch):
    """Return a function that runs a command in this process, and freezes the server at a statement."""
    log_in = direct.log_in

    def log_in_and_shorten(*arguments):
        login = log_in(*arguments)
        run_patiently = login.dialed.run

        def run_query(query):
            # Only the frozen statement gets a short deadline, so a busy machine cannot fail an earlier one.
            login.dialed.seconds = 0.1 if triggers and triggers[-1] in query else MAX_WAIT
            return run_patiently(query)

        login.dialed.run = run_query
        return login

    def run_frozen(trigger, *arguments):
        triggers.append(trigger)
        with closing(Freezing(postgres.port, trigger.encode())) as proxy:
            done = run(*arguments, "--endpoints", f"postgresql://app@127.0.0.1:{proxy.port}/one?sslmode=disable")
        assert done.returncode != 0
        text = " ".join((done.stdout + done.stderr).split())
        assert "did not respond within 0.1 s" in text
        return text

    triggers = []
    monkeypatch.setattr(direct, "log_in", log_in_and_shorten)
    return run_frozen


@pytest.mark.parametrize("trigger", ["coord.read(", "pg_stat_database"])
@pytest.mark.parametrize("command", ["status", "doctor"])
def test_a_report_has_a_deadline(connect, group, frozen_at, command, trigger):
    connect()
    frozen_at(trigger, command, "--group", group)


def test_a_backup_and_a_restore_have_a_deadline(connect, url, group, frozen_at, tmp_path):
    connect().config["key"] = 1
    backup = tmp_path / "backup"
    frozen_at("coord.read(", "snapshot", "save", str(backup), "--group", group)
    assert not backup.exists()
    assert run("snapshot", "save", str(backup), "--endpoints", url, "--group", group).returncode == 0
    restore = "snapshot", "restore", str(backup), "--group"
    assert "Nothing was restored" in frozen_at("coord.save(", *restore, f"{group}-1")
    assert "may have been restored" in frozen_at("';COMMIT", *restore, f"{group}-2")
