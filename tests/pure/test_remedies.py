"""A remedy follows from the error that occurred, and an unknown error gets none."""

import errno
import os

import pytest

from coord._client.view import timeout_error
from coord._consensus.storage.wal import NoDiskSpace
from coord._member.bootstrap import unwritable
from coord._reporting.facts import Facts
from coord._reporting.problems import find_problems
from coord._text import remedies
from coord.transports.address import explain_bind, parse_bind


def os_error(number):
    return OSError(number, os.strerror(number))


@pytest.mark.parametrize(
    ("number", "remedy"),
    [(errno.ENOSPC, "space or inodes"), (errno.EROFS, "read-write"), (errno.EMFILE, "ulimit -n"), (errno.EIO, "disk")],
)
def test_each_errno_has_only_its_own_remedy(number, remedy):
    message = str(unwritable(os_error(number)))
    assert remedy in remedies.split_remedy(message)[1]
    assert ("Free up space" in message) == (number == errno.ENOSPC)


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT])
def test_a_full_disk_is_not_freed_by_deleting_the_log(number):
    assert "outside the data directory" in str(unwritable(os_error(number)))


def test_an_unknown_error_is_only_quoted():
    error = os_error(errno.EXDEV)
    assert str(unwritable(error)) == f"Cannot write to data_dir: {error}."
    assert remedies.with_remedy("It failed.", error, "Then restart.") == "It failed."
    assert explain_bind(parse_bind("tcp://127.0.0.1:7400"), "bind", error.errno, "odd").endswith(": odd")
    assert remedies.for_postgres("22012", "too many clients") == ""
    assert remedies.for_postgres_schema("22012", "app") == ""


def test_a_wrapped_error_gets_the_remedy_of_its_cause():
    error = NoDiskSpace()
    error.__cause__ = os_error(errno.EMFILE)
    assert "ulimit -n" in remedies.for_os_error(error)


def test_a_servers_response_outranks_an_address_where_nothing_listens():
    failure = f"{os.strerror(errno.ECONNREFUSED)}; FATAL: sorry, too many clients already"
    assert "max_connections" in remedies.for_postgres(None, failure)


@pytest.mark.parametrize("sqlstate", ["25006", "42501", "53100", "55P03", "57014", "22012"])
@pytest.mark.parametrize("fact", ["unreachable", "write_error"])
def test_a_problem_has_the_remedy_of_its_error(fact, sqlstate):
    remedy = remedies.for_postgres(sqlstate, "", "app")
    [problem] = find_problems(Facts(backend="postgresql", **{fact: remedies.as_reason("it failed", remedy)}))
    assert problem.remedy == remedy
    assert problem.text.removesuffix(".").endswith("it failed")
    assert "; " not in remedy


@pytest.mark.parametrize(("alarm", "remedy"), [("NOSPACE", remedies.ETCD_SPACE), ("CORRUPT", "")])
def test_an_alarm_of_etcd_has_only_its_own_remedy(alarm, remedy):
    [problem] = find_problems(Facts(backend="etcd", write_error=f"etcd has raised the alarm {alarm}"))
    assert problem.remedy == remedy


def test_a_call_that_did_not_wait_names_no_wait():
    assert str(timeout_error(True, 0.0, "the server is down", None)).startswith("no answer: the server is down")
