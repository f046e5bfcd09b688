"""The steward's rules for dismissal, the restart of a dismissed Patroni, and the checker for failovers."""

import math
from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import pytest

import coord
from checker import Write, of_second_primaries
from patroni_coord import joining, steward
from patroni_coord.settings import Settings


@pytest.mark.parametrize(
    ("alive", "later", "term", "last_contact", "dismissed"),
    [
        ("abc", 3600, 1, math.inf, True),
        ("abc", 3599, 1, math.inf, False),
        ("ab", 3600, 1, math.inf, False),
        ("abc", 3600, 2, math.inf, False),
        ("abc", 3600, 1, 10, False),
    ],
    ids=["gone", "too early", "too few left", "another led meanwhile", "heard between two checks"],
)
def test_when_a_silent_member_is_dismissed(monkeypatch, alive, later, term, last_contact, dismissed):
    members = [coord.Member(name, "", True, name in alive, 0, 0, last_contact, 1) for name in alive + "z"]
    handle, clock = MagicMock(home="a"), Mock()
    monkeypatch.setattr(steward, "time", clock)
    checking = steward.Steward(Settings("a", []))
    for now, its_term in ((0, 1), (later, term)):
        clock.monotonic.return_value = now
        handle.status.return_value = SimpleNamespace(leader="a", term=its_term, members=members)
        checking.check(handle)
    assert [call.args for call in handle.cluster.remove.call_args_list] == [("z",)] * dismissed


def test_the_checker_finds_a_second_primary():
    orderly = [Write(0, 1, "a", 1), Write(2, 3, "b", 2), Write(6, 7, "a", 3)]
    assert not of_second_primaries(orderly)
    for wrong in (Write(4, 5, "a", 1), Write(4, 5, "c", 2)):
        assert of_second_primaries([*orderly, wrong]) == [wrong]


@pytest.mark.parametrize(
    ("answers", "gets_in"),
    [("UI", True), ("IUI", True), ("II", False)],
    ids=["dismissed, and the group comes up late", "the group is down in between", "refused permanently"],
)
def test_a_rejection_is_final_only_after_a_second_attempt(monkeypatch, answers, gets_in):
    errors = {"U": coord.Unavailable("no leader"), "I": coord.IdentityError("removed")}
    monkeypatch.setattr(joining, "time", Mock())
    monkeypatch.setattr(joining, "_as_member", Mock(side_effect=[*map(errors.get, answers), "handle"]))
    with nullcontext() if gets_in else pytest.raises(coord.IdentityError):
        assert joining.enter(Settings("a", [], bind="tcp://127.0.0.1:7400")) == "handle"


@pytest.mark.parametrize("inside", ["15/orders/PG_VERSION", "coord.key", "allowed"])
def test_a_dismissal_moves_away_nothing_that_is_still_needed(monkeypatch, tmp_path, inside):
    directory = tmp_path / "postgresql"
    (directory / inside).parent.mkdir(parents=True)
    (directory / inside).touch()
    (directory / "patroni-group").write_text("id")
    files = {"key" if inside == "coord.key" else "allowed": str(directory / inside)} if "/" not in inside else {}
    monkeypatch.setattr(Settings, "for_member", lambda self: {})
    monkeypatch.setattr(joining, "_probe", lambda *_: SimpleNamespace(members=[], cluster_id="id"))
    with pytest.raises(coord.ConfigurationError, match="nothing was moved"):
        joining.enter(Settings("a", [], bind="tcp://127.0.0.1:7400", data_dir=str(directory), **files))
    assert list(tmp_path.iterdir()) == [directory] and (directory / inside).exists()


def test_a_directory_that_cannot_be_moved_aside_is_rejected_with_advice(monkeypatch, tmp_path):
    (tmp_path / "patroni-group").write_text("id")
    monkeypatch.setattr(Settings, "for_member", lambda self: {})
    monkeypatch.setattr(joining, "_probe", lambda *_: SimpleNamespace(members=[], cluster_id="id"))
    monkeypatch.setattr(joining.Path, "rename", Mock(side_effect=OSError("Device or resource busy")))
    with pytest.raises(coord.ConfigurationError, match=r"resource busy\. Empty it"):
        joining.enter(Settings("a", [], bind="tcp://127.0.0.1:7400", data_dir=str(tmp_path)))
