"""Without a login, a stored error shows only its exception's type or coord's own reason."""

import subprocess
from urllib.error import HTTPError

import pytest

import coord
from coord._features.stacks import describe
from coord._records.cancelled_run import CancelledRun
from coord._records.job_attempts import stored_error
from coord._records.job_record import CRASHED
from coord._reporting.redaction import redacted_cancelled_run, redacted_error, redacted_report


class Declined(Exception):
    def __repr__(self):
        return self.args[0]


class Unprintable(Exception):
    def __repr__(self):
        raise ValueError("secret")


@pytest.mark.parametrize(
    "error",
    [
        KeyError("secret"),
        KeyError(),
        ValueError("secret\n" * 100),
        FileNotFoundError(2, "No such file", "secret"),
        subprocess.CalledProcessError(1, ["mysql", "-psecret"]),
        HTTPError("https://example.com/secret", 401, "secret", None, None),
        coord.Unavailable("the key 'secret' " * 50),
        SystemExit("secret"),
        Unprintable(),
        *map(Declined, ["Secret", "Secret: declined", "secret(1)", "cancelled by secret", ""]),
    ],
    ids=lambda error: type(error).__name__,
)
def test_an_exception_shows_only_its_type(error):
    assert redacted_error(stored_error(describe(error))) == type(error).__name__


@pytest.mark.parametrize(
    ("stored", "shown"),
    [
        ("OSError('secret')", "OSError"),
        ("Http404('secret')", "Http404"),
        ("gaierror(-2, 'secret')", "gaierror"),
        ("CalledProcessError: Command 'secret' failed", "CalledProcessError"),
        ("<HTTPError 401: 'secret'>", "HTTPError"),
        ("1 validation error for Order\nsecret", "an exception"),
        ("sk_live_secret", "an exception"),
        ("AKIASECRET1: denied", "an exception"),
        ("ada@example.com: declined", "an exception"),
        ("exit code 1 of mysql -psecret", "an exception"),
        ("cancelled by secret\nand more", "an exception"),
    ],
)
def test_the_errors_that_earlier_releases_have_stored(stored, shown):
    assert redacted_error(stored) == shown


@pytest.mark.parametrize(
    "reason",
    [
        "",
        CRASHED,
        "cancelled",
        "cancelled by ada",
        "exceeded its time_limit of 0.5 s",
        "exit code 3",
        "terminated by coord",
        "skipped, because its process stopped leading election 'boss' as the run started",
        "The event loop has not run for 30 s",
        "The work did not stop within 20 s after a transfer was requested",
        "The work did not stop within 20 s after the leader resigned",
        "The work did not stop within 20 s after the item was due to move",
        "The work did not stop within 1.5 s after the leadership was lost, so the process aborted",
    ],
)
def test_the_reasons_of_coord_stay(reason):
    assert redacted_error(reason) == reason


def test_the_queue_of_an_update_does_not_reveal_its_key():
    cycle = {"locks": ["export", "update:secret"]}
    report = {"problem": "", "locks": [{"name": name, "cycle": cycle} for name in cycle["locks"]]}
    shown = str(redacted_report(report))
    assert "export" in shown and "secret" not in shown
    assert str(report).count("secret") == 3, "the dashboard shares the original"
    assert "secret" not in redacted_cancelled_run(CancelledRun("job", "today", "lock 'update:secret'", "a")).text
