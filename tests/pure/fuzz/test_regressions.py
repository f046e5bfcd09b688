"""Readable regression tests for bugs that the fuzzer found."""

import pytest

from coord._consensus.raft.membership import ADD, REPLACE, MemberChange
from coord._consensus.raft.messages import HardState, Persist
from coord._consensus.wire import client_codec, peer_codec
from coord._consensus.wire import frame as frames
from coord._consensus.wire.client_messages import CLIENT, REFUSED, Hello, QueryRequest, QueryResponse
from coord._consensus.wire.peer_codec import decode
from coord._consensus.wire.peer_messages import ChangeRequest, ChangeResponse
from coord._member.joining import start_of
from coord.errors import ConfigurationError, StorageError
from coord.transports.address import parse_peer
from pure.fuzz.chooser import Chooser
from pure.fuzz.clients import _MEMBER, _ROUTES, Harness
from support.storage_builders import appended, fresh_storage, open_storage, put

#: Invalid names and addresses. A member that read one in the log could not encode a frame for it or dial it, and would
#: stop.
IMPOSSIBLE = [("é", "tcp://127.0.0.1:3"), ("a b", "tcp://127.0.0.1:3"), ("", "tcp://127.0.0.1:3"), ("c", "nowhere")]


@pytest.mark.parametrize(("name", "address"), [*IMPOSSIBLE, ("c", "")])
def test_a_client_cannot_add_a_member_with_an_invalid_name_or_address(name: str, address: str) -> None:
    harness = Harness(Chooser(b""))
    before = harness.replica.core.membership
    harness.say(_ROUTES[0], QueryRequest(7, "change", (ADD, name, address, 0), False, 0, 100))
    answers = [client_codec.decode_from_member(frame, harness.client).message for frame in harness.answers]
    (answer,) = [answer for answer in answers if isinstance(answer, QueryResponse)]
    assert (answer.number, answer.status) == (7, REFUSED)
    assert "nothing was changed" in answer.value
    assert harness.replica.core.membership == before
    harness.check()


@pytest.mark.parametrize("host", ["h" * 300, "é" * 150, "[fe80::1%" + "x" * 300 + "]"])
def test_an_address_too_long_for_a_welcome_locks_no_client_out(host: str) -> None:
    address = f"tcp://{host}:1"
    with pytest.raises(ConfigurationError, match="more than 253 bytes"):
        parse_peer(address)
    harness = Harness(Chooser(b""))
    core = harness.replica.core
    # An older release accepted such an address.
    core.change_members(harness.now, MemberChange(ADD, "c", core.history.latest_index, address, learner=True))
    harness.answers.clear()
    harness.say(_ROUTES[0], Hello(frames.group_hash("orders"), CLIENT))
    welcomes = [client_codec.decode_from_member(frame, harness.client).message for frame in harness.answers]
    assert [("a", "tcp://127.0.0.1:1", True), ("c", "", False)] in [welcome.members for welcome in welcomes]


@pytest.mark.parametrize("kind", [ADD, REPLACE])
def test_a_leader_rejects_an_invalid_address_from_another_member(kind: str) -> None:
    """A member with a bug, or of another release, could send such an address."""
    harness = Harness(Chooser(bytes([4])))
    core = harness.replica.core
    heard: list[bytes] = []

    def send(to: str, frame: bytes) -> bool:
        heard.append(frame)
        return True

    harness.replica.send_frame = send
    name, index = ("c" if kind == ADD else "b"), core.history.latest_index
    member = _MEMBER._replace(group_number=harness.replica.identity.group_number)
    request = ChangeRequest(core.term, 9, MemberChange(kind, name, index, "tcp://*:0"))
    harness.iterate((b"member", peer_codec.encode(member, "a", request)))
    (answer,) = [m for m in (decode(frame, member).message for frame in heard) if isinstance(m, ChangeResponse)]
    assert (answer.number, answer.index, answer.again) == (9, 0, False)
    assert "port 0" in answer.reason
    assert core.history.latest_index == index
    harness.check()


def test_a_log_whose_entries_are_newer_than_its_term_is_refused() -> None:
    """Alone in its group, such a member used to elect itself in an outdated term and stop at every start."""
    disk, storage = fresh_storage()
    put(storage, appended(1, 1, 5))
    storage.close()
    again = open_storage(disk)
    with pytest.raises(StorageError, match=r"entries of term 5, .* is 0, so its later votes are lost"):
        start_of(again.recover(), _MEMBER, {}, 0, False)
    put(again, Persist(1, HardState(5)))
    again.close()
    assert start_of(open_storage(disk).recover(), _MEMBER, {}, 0, False).hard_state == HardState(5)
