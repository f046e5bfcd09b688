"""The remedy for lost data fits the deployment that a member's settings describe."""

import pytest

from coord._backends.member_config import MemberConfig, configured_deployment
from coord._consensus.advice import Deployment, deployment_of, how_to_add
from coord._consensus.storage.directory import open_directory
from coord._consensus.storage.disk import DiskStorage
from coord.errors import StorageError
from pure.storage.log_files import last_segment
from support.storage_builders import PATH, counter_mint, fresh_storage

BIND = "tcp://127.0.0.1:7400"
REMEDIES = "coord snapshot restore", "coord recover", "coord member replace a", "COORD_JOIN", "joins as a new member"


@pytest.mark.parametrize("lost", ["log", "identity"])
@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, ["coord snapshot restore"]),
        ({"bind": BIND}, ["coord snapshot restore"]),
        ({"bind": BIND, "peers": dict.fromkeys("ab", BIND)}, ["coord recover", "COORD_JOIN"]),
        ({"bind": BIND, "peers": dict.fromkeys("abc", BIND)}, ["coord member replace a", "COORD_JOIN"]),
        ({"bind": BIND, "seeds": [BIND], "voters": 3}, ["joins as a new member"]),
    ],
    ids=["one", "unknown", "two", "three", "elastic"],
)
def test_the_error_of_a_start_names_only_remedies_that_work(settings: dict, expected: list[str], lost: str) -> None:
    disk, storage = fresh_storage()
    storage.close()
    disk.unlink(last_segment(disk) if lost == "log" else f"{PATH}/identity")
    deployment = configured_deployment(MemberConfig(name="a", **settings))
    mint = counter_mint()
    try:
        data = open_directory(
            PATH, group="g", name="a", fingerprint=77, mint=mint, files=disk, deployment=deployment, address=BIND
        )
    except StorageError as error:
        text = str(error)
    else:
        storage = DiskStorage(data, mint=mint, fsync="inline")
        storage.recover()
        text = str(storage.failure)
    assert [remedy for remedy in REMEDIES if remedy in text] == expected
    assert text.count("coord member ") == text.count(f" a {BIND}`"), "a command lacks the address"


def test_a_learner_of_a_single_voter_can_be_replaced() -> None:
    assert deployment_of("a", ["a"], is_elastic=False) is Deployment.SINGLE
    assert deployment_of("learner", ["a"], is_elastic=False) is Deployment.FIXED


def test_a_new_host_learns_where_to_run_the_command() -> None:
    clause = how_to_add("d", BIND, "a", is_elastic=False)
    assert f"`coord member add d {BIND}` on the machine of a current member" in clause
    assert "add d 'tcp://[::1]:7400'`" in how_to_add("d", "tcp://[::1]:7400", "a", is_elastic=False)
    assert "add d tcp://HOST:PORT`" in how_to_add("d", "", "a", is_elastic=False)
    assert "coord member" not in how_to_add("d", BIND, "a", is_elastic=True)
