"""Passwords are masked in the errors that coord stores and shows."""

import pytest

from coord._extensions.jobs import rules
from coord._features.stacks import describe, traceback_of
from coord._records.job_attempts import attempts_in
from coord._records.job_record import RunRecord
from coord._records.job_summary import summarize
from coord._text.passwords import without_passwords
from coord._text.strings import shortened
from coord.cli.jobs.once_ls import _entries

PASSWORD = "§" * 12
URL = f"postgresql://app:{PASSWORD}@db/app"
PATH = "coord/once/backup/today"


@pytest.mark.parametrize(
    "masked",
    [
        "CalledProcessError(1, ['pg_dump', 'postgresql://app:***@db:5432/app'])",
        "redis://:***@cache/0 and amqp://me@example.com:***@[::1]:5672",
        "https://app:***@example.com/",
        "postgresql://db/app?password=***&sslmode=require",
        "OSError('postgresql://db/app?sslpassword=***')",
        "PGPASSWORD=*** pg_dump",
    ],
)
def test_only_the_password_is_masked(masked: str) -> None:
    for password in "word", "1234", "a@b/c:d#e?f&g'h", "***":
        assert without_passwords(masked.replace("***", password)) == masked


def test_quoted_password_is_masked() -> None:
    assert without_passwords("user=app password='two words' port=1") == "user=app password=*** port=1"


def test_text_without_a_password_is_unchanged() -> None:
    text = "https://example.com:8443/@ann ssh://git@host/a tcp://[::1]:1 ipc://@a:b@c ann@example.com password_file=/a"
    assert without_passwords(text) == text


def test_passwords_are_masked_before_a_text_is_shortened() -> None:
    for padding in range(300):
        text = f"{'x' * padding} {'y' * 3000} postgresql://db/app?password={PASSWORD} {'z' * padding}"
        assert "§" not in describe(OSError(text)) + traceback_of(OSError(text))
        failure = rules.Failure(text, text)
        update = rules.end(rules.Period("backup", "today"), lambda *_: (None, 0), RunRecord({"tries": 1}), failure, 1.0)
        assert "§" not in repr(update.puts)


def test_records_of_earlier_releases_are_masked_wherever_they_were_cut() -> None:
    for padding in range(250):
        text = f"{'x' * padding} {URL} {'y' * (250 - padding)}"
        attempt = {"state": "failed", "began": 1.0, "error": shortened(text, 200)}
        attempt["traceback"] = shortened(text, 200, "\n[...]\n")
        record = attempt | {"earlier": [attempt]}
        attempts = attempts_in(PATH, record)
        summary = summarize(PATH, record)
        assert summary is not None and len(attempts) == 2
        assert "§" not in repr((attempts, _entries([(summary, record)], {})))
