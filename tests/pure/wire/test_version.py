"""The features of each protocol version, and the rejection of members that are too old or too new."""

import pytest

import coord
from coord._consensus.raft.membership import FIRST_PROTOCOL
from coord._consensus.wire import version as protocol


def test_the_table_fits_the_versions() -> None:
    assert protocol.OLDEST <= FIRST_PROTOCOL <= protocol.NEWEST < 256
    # A feature of every running group needs no check, and one beyond the newest version could never be used.
    assert all(FIRST_PROTOCOL < since <= protocol.NEWEST for since in protocol.features.values())


def test_a_feature_is_active_from_its_version_on(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(protocol.features, "novelty", 3)
    assert [protocol.active("novelty", version) for version in (1, 2, 3, 4)] == [False, False, True, True]


def test_an_unknown_feature_is_a_bug() -> None:
    with pytest.raises(KeyError):
        protocol.active("noveltie", 9)


@pytest.mark.parametrize(
    ("in_force", "oldest", "max_version", "fits"),
    [(1, 1, 1, True), (1, 1, 2, True), (2, 1, 2, True), (2, 2, 3, True), (2, 1, 1, False), (1, 2, 3, False)],
)
def test_a_member_must_support_the_cluster_version(in_force: int, oldest: int, max_version: int, fits: bool) -> None:
    assert (protocol.objection(in_force, max_version, oldest) == "") is fits


def test_the_error_for_an_old_member_gives_both_versions_and_the_remedy() -> None:
    with pytest.raises(
        coord.IdentityError,
        match=r"uses protocol version 7, .* supports only up to 6\. .* Install .* supports version 7",
    ):
        protocol.check(7, 6)
    protocol.check(7, 7)


def test_the_error_for_a_new_member_gives_both_versions_and_the_remedy() -> None:
    problem = protocol.objection(2, 5, oldest=3)
    assert "the group uses protocol version 2," in problem
    assert "supports only version 3 and later" in problem
    assert "upgrade all members to the newest release that still supports version 2" in problem


def test_the_check_defaults_to_this_releases_newest_version() -> None:
    protocol.check(protocol.NEWEST)
    with pytest.raises(coord.IdentityError, match=rf"supports only up to {protocol.NEWEST}\."):
        protocol.check(protocol.NEWEST + 1)
