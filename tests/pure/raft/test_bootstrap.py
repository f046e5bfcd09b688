"""Seeds agree on the initial members, and a bootstrap record has room for the longest names."""

import random

import pytest

from coord._consensus.raft import bootstrap
from coord._consensus.raft.bootstrap import INITIAL_MEMBERS_MAX, BootstrapRecord, read_bootstrap_record
from coord._consensus.raft.membership import ADD, REMOVE, REPLACE, MemberChange, MemberRecord, Membership
from coord._consensus.raft.membership_changes import changed_by, objection
from coord._consensus.wire.frame import Identity
from coord._consensus.wire.peer_codec import MEMBERSHIP_BYTES_MAX, decode, encode
from coord._consensus.wire.peer_messages import BootstrapMessage, ChangeRequest
from coord.transports.zeromq import DEALER_FRAME_BYTES_MAX

LARGEST = (1 << 64) - 1
FAR = f"tcp://{'h' * 253}:65535"


def longest(count, address=FAR):
    records = {f"{number:0253}": MemberRecord(address, LARGEST) for number in range(count)}
    return Membership(records, LARGEST, protocol=2)


def test_one_membership_is_chosen_even_with_stale_bootstrap_records():
    decided = 0
    for seed in range(300):
        rng, shown, chosen = random.Random(seed), {who: [BootstrapRecord()] for who in (1, 2, 3)}, set()
        for step in range(1, 100):
            who, other = rng.sample(sorted(shown), 2)
            own, seen = shown[who][-1], rng.choice(shown[other][-3:])
            own = bootstrap.attempt(own, who) if rng.random() < 0.2 else bootstrap.follow(own, seen)
            own = bootstrap.propose(own, who, [seen], 2, Membership({}, step))
            shown[who].append(own)
            if bootstrap.is_chosen(own, [seen], 2):
                chosen.add(own.initial_members)
        assert len(chosen) <= 1, seed
        decided += len(chosen)
    assert decided > 200


@pytest.mark.parametrize(
    "record",
    [
        BootstrapRecord((1, 1), (2, 1), longest(1)),
        BootstrapRecord((1, 1), (1, 1)),
        BootstrapRecord((-1, 1)),
        BootstrapRecord((1, 1), (1, 1), longest(9)),
    ],
)
def test_an_invalid_bootstrap_record_is_rejected(record):
    with pytest.raises(ValueError, match="bootstrap record"):
        read_bootstrap_record(record.encode())


@pytest.mark.parametrize(
    "message",
    [
        BootstrapMessage(0, BootstrapRecord((1 << 62, LARGEST), (1 << 62, LARGEST), longest(INITIAL_MEMBERS_MAX))),
        ChangeRequest(1, 1, MemberChange(REPLACE, "n" * 253, 1 << 62, FAR)),
    ],
)
def test_the_longest_names_and_addresses_fit_in_messages(message):
    member = Identity("n" * 253, 1, 1)
    frame = encode(member, member.name, message, version=2)
    assert len(frame) + 100 < DEALER_FRAME_BYTES_MAX, "with room for encryption"
    assert decode(frame, member).message == message


@pytest.mark.parametrize(("address", "most"), [(FAR, 11), ("tcp://10.0.0.1:7400", 15)])
def test_the_largest_group_of_long_names_can_still_change(address, most):
    assert not objection(longest(most - 1, address), MemberChange(ADD, "n" * 253, 0, address))
    membership = longest(most, address)
    assert "would not fit" in objection(membership, MemberChange(ADD, "n" * 253, 0, address))
    names = list(membership.members)
    for name in names[: most // 2]:
        membership = changed_by(membership, MemberChange(REPLACE, name, 0))
    assert len(changed_by(membership, MemberChange(REMOVE, names[-1], 0)).encode()) < MEMBERSHIP_BYTES_MAX
