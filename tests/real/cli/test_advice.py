"""Advice keeps the data, fits a host that has data, names every cause, and never ticks a check that did not run."""

import os
import re
import secrets
from types import SimpleNamespace

import pytest

import coord
from coord.cli.diagnostics import checks, doctor
from coord.cli.diagnostics.checks import ERROR, PASSED, SKIPPED, WARNING, MemberSetup
from coord.cli.diagnostics.measure import ProbeResult
from coord.cli.diagnostics.problem_findings import problem_findings

OPTIONS = coord.Options(default_timeout=60)
EXPOSED = "tcp://0.0.0.0:7400"


@pytest.fixture
def stored(tmp_path):
    """The directory of the stopped member a of the group coord, which has one key."""
    path = str(tmp_path / "data")
    with coord.Node("a", data_dir=path, options=OPTIONS) as node:
        node.config["flag"] = False
    return path


def refusal(error, *arguments, **settings):
    with pytest.raises(error) as raised, coord.Node(*arguments, options=OPTIONS, **settings):
        pass
    return str(raised.value)


@pytest.mark.parametrize(("name", "group"), [("a", "shop"), ("b", "coord")])
def test_a_renamed_member_or_group_is_first_told_how_to_keep_its_data(stored, name, group):
    message = refusal(coord.IdentityError, name, data_dir=stored, group=group)
    fix = checks.check_directory(MemberSetup(stored, name=name, group=group)).fix
    for advice in message, fix:
        assert re.search(r"To keep .*'(a|coord)'.* With another .* starts empty", advice)
    with coord.Node("a", data_dir=stored, options=OPTIONS) as node:
        assert node.config["flag"] is False


@pytest.mark.parametrize("has_data", [False, True])
def test_only_a_host_without_data_is_told_to_create_keys(stored, has_data):
    path = stored if has_data else f"{stored}-new"
    for advice in (
        refusal(coord.ConfigurationError, "a", data_dir=path, bind=EXPOSED),
        refusal(coord.ConfigurationError, data_dir=path, seeds="dns+tcp://localhost:7400", voters=3),
        checks.check_encryption(MemberSetup(path, bind=EXPOSED)).fix,
    ):
        before, keygen, _ = advice.partition("keygen")
        assert "COORD_SECRET" in before
        assert bool(keygen) == ("insecure" in advice) == (not has_data)


def test_a_group_that_runs_without_keys_is_told_to_create_them(stored):
    assert "keygen" in checks.check_encryption(MemberSetup(stored, bind=EXPOSED, insecure=True)).fix


def test_silent_members_are_not_called_normal(stored):
    keys = coord.Keys(secrets.token_hex(32))
    finding = checks.check_members(MemberSetup(stored, keys=keys, voters=3), {"b": ProbeResult(None, "gone")})
    assert finding.found == "no member is responding: b is unavailable: gone"


@pytest.mark.parametrize(
    ("total", "free", "mark"), [(5000, 0, ERROR), (5000, 100, WARNING), (5000, 4000, PASSED), (0, 0, PASSED)]
)
def test_doctor_checks_the_inodes_of_a_disk_with_free_space(tmp_path, monkeypatch, total, free, mark):
    monkeypatch.setattr(checks.shutil, "disk_usage", lambda path: SimpleNamespace(free=1 << 40))
    monkeypatch.setattr(os, "statvfs", lambda path: SimpleNamespace(f_files=total, f_favail=free), raising=False)
    finding = checks.check_free_space(MemberSetup(str(tmp_path)))
    assert finding.mark == mark
    assert ("inodes" in finding.fix) == (mark != PASSED)
    assert "space" not in finding.fix


def test_a_part_that_was_not_checked_gets_no_tick(capsys):
    status = {"problems": [], "problem_count": 0, "unchecked": [{"what": "grant delays", "kinds": ["grants"]}]}
    [coverage] = [finding for finding in problem_findings(status) if finding.check == "coverage"]
    doctor._show(coverage)
    assert re.match(r"- +coverage +not checked: grant delays", capsys.readouterr().out)


@pytest.mark.parametrize(("voters", "round_trip", "mark"), [(3, 0.0, SKIPPED), (3, 0.001, PASSED), (1, 0.0, PASSED)])
def test_the_timeouts_of_several_members_get_no_tick_without_a_round_trip(voters, round_trip, mark):
    assert checks.check_timeouts(MemberSetup("/", voters=voters), 0.001, 0.001, round_trip).mark == mark
