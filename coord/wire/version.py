"""Which versions of the protocol this software speaks, and from which version on a feature may be used.

A group has one *version in force*. It is part of its membership (`Membership.protocol`), so the log decides it, it is
the same on every member at every index, and it never falls. The leader raises it once every member is known to speak
more. So members of two releases can be mixed: the newer ones say and do only what the version in force allows, and
nothing new is used before the last old one is gone.

What must not live here: bytes (`coord.wire.peer_codec`), or when a leader raises the version
(`coord.raft.leader`).
"""

from __future__ import annotations

from coord.errors import IdentityError

#: The protocol versions this software speaks: it takes frames of any of them. A version has one byte, and is never 0.
OLDEST = 1
NEWEST = 3

#: The features that only some versions in OLDEST to NEWEST allow, and the first that does: commands, kinds of messages
#: and batches, formats on disk, new meanings of old things. Remove an entry once OLDEST has reached its version.
features: dict[str, int] = {
    "member processes": 2,
    "transactions": 2,
    "registers": 2,
    "seeds": 2,
    "long names": 2,
    "renewals with age": 2,
    "side calls": 2,
    "decision ttl": 3,
    "outcomes": 3,
    "renewals with index": 3,
    "reported branches": 3,
    "transaction id prefix": 3,
    "follower commit": 3,
    "elastic groups": 3,
}


def active(feature: str, version_in_force: int) -> bool:
    """Whether `feature` may be used. A name that is not in `features` is a bug: KeyError.

    Ask with a version that is committed, or with the one in force at the index that is being applied: one that has only
    been appended can be taken back, and by then a member may have gone back to software that does not know the feature.
    """
    return version_in_force >= features[feature]


def objection(version_in_force: int, speaks: int, oldest: int = OLDEST) -> str:
    """Why software that speaks the versions `oldest` to `speaks` cannot be a member of a group, or "" if it can."""
    if speaks < version_in_force:
        return (
            f"protocol version {version_in_force} is in force in the group, and this member's software speaks only up "
            f"to {speaks}; a version never falls, so install at least the oldest release that speaks "
            f"{version_in_force}, as the other members have, and start it again"
        )
    if version_in_force < oldest:
        return (
            f"protocol version {version_in_force} is in force in the group, and this member's software speaks only "
            f"from {oldest} on; install at most the newest release that still speaks {version_in_force}, on all "
            "members, before this one"
        )
    return ""


def check(version_in_force: int, speaks: int | None = None) -> None:
    """Raise IdentityError if this software, or one that speaks up to `speaks`, cannot be a member of such a group."""
    problem = objection(version_in_force, NEWEST if speaks is None else speaks)
    if problem:
        raise IdentityError(problem)
