"""The remedies that depend on the kind of deployment. Errors, log lines, problems and commands all take them from here.

A remedy for one kind fails in another. A group's only member would wait forever to join, a group of two rejects
`coord member replace`, and an elastic group changes its members itself.
"""

from collections.abc import Collection, Mapping
from enum import Enum, auto
from shlex import quote


class Deployment(Enum):
    """The kind of group that a member belongs to, as far as it determines how that member is repaired."""

    #: The member is the only voter, so no other machine is certain to have the data.
    SINGLE = auto()
    #: The member is one of the two voters of a fixed group, which has no quorum without it.
    PAIR = auto()
    #: The other members of a fixed group can form a quorum.
    FIXED = auto()
    ELASTIC = auto()
    #: Neither the settings nor the data show the kind of group.
    UNKNOWN = auto()


_RESTORE = (
    "Stop the application, move the data directory away, restore a backup with `coord snapshot restore FILE -d DIR`, "
    "and start the application. Restore as the application's user, or give that user the new directory with chown."
)
_EMPTY = "Stop the application on the machine of {name}, and move its data directory away."
_JOIN = "COORD_JOIN=1 (join=True for coord.open and coord.Node)"
#: Stands for an address that is not known, and shows the form that the commands accept.
_ANY_ADDRESS = "tcp://HOST:PORT"
HOW_TO_CHOOSE_GROUP = (
    "Each group has its own data, and can grant the same locks. Do not replace a member or delete a data directory "
    'before you have chosen which group to keep. Follow "Two groups" in docs/operations/recovery.md.'
)
_REPLACE = {
    Deployment.SINGLE: (
        f"No other member has the data. {_RESTORE} If you have no backup, omit the restore to start with no data."
    ),
    Deployment.PAIR: (
        "A group of two cannot replace a member. Stop the application on both machines. On the intact machine, run "
        "`coord recover --force-new-cluster -d DIR`, start the application, and run "
        f"`coord member add {{name}} {{address}}`. Then move the data directory of {{name}} away, and start it with "
        f"{_JOIN}. Writes that the intact machine has not received are lost."
    ),
    Deployment.FIXED: (
        f"{_EMPTY} Run `coord member replace {{name}} {{address}}` on a healthy machine, and then start {{name}} with "
        f"{_JOIN}."
    ),
    Deployment.ELASTIC: (
        f"{_EMPTY} Then start the application, which joins as a new member. That needs a majority of the voters on "
        'other machines. Without one, follow "A lost majority" in docs/operations/recovery.md instead.'
    ),
    Deployment.UNKNOWN: (
        "If this is the group's only member, move the data directory away and restore a backup with "
        "`coord snapshot restore FILE -d DIR`, as the application's user. Otherwise, replace the member as in "
        '"Damaged or deleted data" in docs/operations/recovery.md.'
    ),
}


def deployment_of(name: str, voters: Collection[str], *, is_elastic: bool) -> Deployment:
    """Return the deployment of member `name`, which need not be one of the group's `voters`."""
    if name in voters and len(voters) == 1:
        return Deployment.SINGLE
    if is_elastic:
        return Deployment.ELASTIC
    return Deployment.PAIR if name in voters and len(voters) == 2 else Deployment.FIXED


def how_to_replace_data(deployment: Deployment, name: str = "NAME", address: str = "") -> str:
    """Return the sentences that explain how to repair member `name`, whose data is damaged or lost."""
    return _REPLACE[deployment].format(name=name, address=_argument(address))


def how_to_recover(others: Mapping[str, str]) -> str:
    """Return the remedy for an intact member of a fixed group whose majority has lost its data.

    `others` has the other members' addresses by name. The backup comes first, because this member's directory may lack
    a volume too.
    """
    additions = " and ".join(_add_command(name, address) for name, address in others.items())
    return (
        "Run `coord snapshot save FILE --local -d DIR` here, and copy the file to another machine. Stop the "
        "application on all machines, but keep this data directory. Run `coord recover --force-new-cluster -d DIR` "
        "here, and start the application here. On each other machine, move the data directory away, and start the "
        f"application with {_JOIN}. Then run {additions} here. If several machines have data, or the stop would delete "
        'this directory, follow "A lost majority" in docs/operations/recovery.md instead. That page also explains how '
        "to restore the backup. A recovery loses the writes that this member has not received."
    )


def how_to_start_replacement(name: str) -> str:
    """Return the sentences that follow `coord member replace`."""
    return (
        f"Next, start {name} with an empty data directory and {_JOIN}, unless you have done so. The group tolerates "
        f"one failure fewer until `coord status` shows {name} as a healthy voter."
    )


def how_to_get_keys(*, has_data: bool) -> str:
    """Return the remedy for a member that would listen on the network without keys."""
    restore = (
        "If the group has a secret, set COORD_SECRET to it, or COORD_KEY to its key file, as on the other machines. "
        "coord.open and coord.Node take the argument `keys` instead."
    )
    if has_data:
        return (
            f"{restore} This member already belongs to a group, whose other members would reject a different key. If "
            "the group has never had keys, see docs/operations/security.md."
        )
    return (
        f"{restore} For a new group, create a key with coord keygen, bind to 127.0.0.1 or ipc://, or pass "
        "insecure=True if the network is private."
    )


def how_to_rescue_data(deployment: Deployment, name: str, address: str = "") -> str:
    """Return the sentences that explain how to repair member `name`, which still runs but could not restart."""
    backup = "Take a backup now with `coord snapshot save FILE -d DIR`"
    if deployment is Deployment.SINGLE:
        return (
            f"{backup}, before any process stops, because this member's memory may be the only copy of the data. Later "
            f"writes are lost, so repeat the backup just before the next step. {_RESTORE}"
        )
    return f"{backup}. {how_to_replace_data(deployment, name, address)}"


def how_to_add(name: str, address: str, member: str, *, is_elastic: bool) -> str:
    """Return a clause that explains how the running member `name` joins the group of `member`."""
    if is_elastic:
        return f"restart {name} with an empty data directory, no peers, and the same seeds and voters as {member}"
    return f"run {_add_command(name, address)} on the machine of a current member, such as {member}"


def how_to_change_group(name: str, address: str, *, is_elastic: bool) -> str:
    """Return a clause that explains how the stopped member `name` joins another group of the same name."""
    leave = "move its data directory away (the other group does not get that data)"
    if is_elastic:
        return f"{leave}, and start it with {_JOIN}"
    return f"{leave}, start it with {_JOIN}, and run {_add_command(name, address)} on a machine of the other group"


def how_to_get_odd_voters(count: int, *, is_elastic: bool) -> str:
    """Return the remedy for a group that has an even `count` of voters."""
    if is_elastic:
        return "Wait, because the group adjusts its voters. If this lasts, set the same COORD_VOTERS on every machine."
    return f"Add a voter with coord member add, or shrink the group to {count - 1} with coord member remove."


def _add_command(name: str, address: str) -> str:
    return f"`coord member add {name} {_argument(address)}`"


def _argument(address: str) -> str:
    """Return `address` as a shell argument. The brackets of an IPv6 address need quotes."""
    return quote(address or _ANY_ADDRESS)
