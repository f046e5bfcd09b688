"""The role policy of elastic groups, as tables of groups before and after, and as invariants over all small groups.

A group is written as its members in the order in which they joined. An upper-case letter is a voter and a lower-case
one a learner. `A` leads. The marks after a letter are the keys of `MARKS`.
"""

from itertools import combinations_with_replacement

import pytest

from coord._consensus.raft.membership import DEMOTE, PROMOTE, REMOVE
from coord._consensus.raft.quorum import majority
from coord._member.elastic.roles import EXTRA_MEMBERS, TRANSFER, Leaving, MemberAssessment, next_step

MARKS = {
    # Late, missing for a few heartbeats, silent for the limit for voters, and for the limit for learners.
    "~": {"silence": 0.3, "responsive": False},
    "*": {"silence": 0.5, "responsive": False, "missing": True},
    "-": {"silence": 2.0, "responsive": False},
    "x": {"silence": 10.0, "responsive": False},
    "1": {"leaving": Leaving.PATIENT},
    "2": {"leaving": Leaving.URGENT},
    "3": {"leaving": Leaving.FINAL},
    "<": {"caught_up": False},
    "?": {"listed": False},
    "^": {"promoting": True},
    "!": {"declines": True},
}


def parse(group):
    words = group.split()
    count = sum(word[0].isupper() for word in words)
    members = []
    for joined, word in enumerate(words):
        fields = {name: value for mark in word[1:] for name, value in MARKS[mark].items()}
        members.append(MemberAssessment(word[0].lower(), word[0].isupper(), joined, voters_then=count, **fields))
    return members


def apply(members, step):
    if step.kind == REMOVE:
        return [member for member in members if member.name != step.name]
    change = {"voter": step.kind == PROMOTE, "promoting": False, "missing": False}
    return [member._replace(**change) if member.name == step.name else member for member in members]


def settle(group, target=3, spares=0):
    """Run the policy until it has no more steps, and admit `spares` hosts as room allows. Return steps and members."""
    members, leader, steps = parse(group), "a", []
    for _ in range(30):
        if spares and len(members) < target + EXTRA_MEMBERS:
            members.append(MemberAssessment("stuv"[-spares], False, 100 - spares))
            spares -= 1
        step = next_step(members, leader, target, spares > 0)
        if step is not None:
            steps.append(f"{step.kind} {step.name}")
        if step is None or step[:2] == (REMOVE, leader):
            members = members if step is None else apply(members, step)
            return ", ".join(steps), " ".join(each.name.upper() if each.voter else each.name for each in members)
        if step.kind == TRANSFER:
            leader = step.name
        else:
            members = apply(members, step)
    raise AssertionError(f"the policy does not converge: {steps}")


# The situations of go-dqlite's tests of these names. Its stand-by is our learner, and its spare is not a member here.
# It demotes a member where coord removes it. Unlike there, the second member of a group votes, and a dead voter without
# a successor keeps its vote.
DQLITE = {
    "Handover_Voter": ("A B C1 d", 0, "promote d, remove c", "A B D"),
    "Handover_TwoNodes": ("A1 b", 0, "promote b, transfer b, remove a", "B"),
    "Handover_SingleNode": ("A1", 0, "", "A"),
    "Handover_GracefulShutdown, first": ("A1 B C", 0, "transfer c, remove a", "B C"),
    "Handover_GracefulShutdown, second": ("A B1", 0, "remove b", "A"),
    "Handover_GracefulShutdown, third": ("A3", 0, "", "A"),
    "Handover_StandBy": ("A B C d e1 f g", 1, "remove e", "A B C d f g v"),
    "Handover_TransferLeadership": ("A1 B C d", 0, "promote d, transfer d, remove a", "B C D"),
    "RolesAdjustment_ReplaceVoter": ("A B C- d", 0, "promote d, remove c", "A B D"),
    "RolesAdjustment_CantReplaceVoter": ("A B C- d-", 0, "", "A B C d"),
    "RolesAdjustment_ReplaceStandBy": ("A B C d ex f g", 1, "remove e", "A B C d f g v"),
    "RolesAdjustment_OneOfThreeOffline": ("A B Cx", 0, "", "A B C"),
}


@pytest.mark.parametrize(("group", "spares", "steps", "after"), DQLITE.values(), ids=DQLITE)
def test_cases_of_go_dqlite(group, spares, steps, after):
    assert settle(group, spares=spares) == (steps, after)


CASES = {
    "at rest": ("A B C d e", 3, 0, ""),
    "growth prefers the newest": ("A b c d", 3, 0, "promote d, promote c"),
    "unfit learners are not promoted": ("A b< d~ e1", 3, 0, "remove e"),
    "a listed learner is preferred": ("A B c d?", 3, 0, "promote c"),
    "a missing voter's vote moves": ("A B C* d?", 3, 0, "promote d, demote c"),
    "a missing voter without a successor keeps its vote": ("A B C* d<", 3, 0, ""),
    "a missing voter goes before a leaving one": ("A B1 C* d e", 3, 0, "promote e, demote c, promote d, remove b"),
    "a silent learner makes room for a spare": ("A B C d e f g-", 3, 1, "remove g"),
    "a pending promotion is awaited": ("A B c^ d", 3, 0, ""),
    "a stalled promotion is not awaited": ("A B c^~ d", 3, 0, "promote d"),
    "a short silence changes nothing": ("A B C~ d", 3, 0, ""),
    "one successor replaces one voter": ("A B C D- E- f", 5, 0, "promote f, remove e"),
    "a voter is replaced below the target too": ("A B C- d", 5, 0, "promote d, remove c"),
    "a silent voter stays below the target": ("A B C Dx", 5, 0, ""),
    "a learner may be silent for longer": ("A B C d-", 3, 0, ""),
    "a silent learner makes room for a successor": ("A B C- d- e- f- g-", 3, 1, "remove g, promote v, remove c"),
    "a leaving voter waits for a learner": ("A B C1 d<", 3, 0, ""),
    "a leaving voter does not wait for DNS": ("A B C1 d?", 3, 0, "promote d, remove c"),
    "a leaving voter waits for a spare": ("A B C1 d1 e1 f1 g1", 3, 1, "remove g, remove f, remove e, remove d, "
                                          "promote v, remove c"),
    "an urgent voter does not wait": ("A B C2 d<", 3, 0, "remove c"),
    "an urgent voter does not shrink the group beside a learner": ("A B C3 d?", 3, 0, "promote d, remove c"),
    "the last voter accepts an unlisted learner": ("A1 b?", 3, 0, "promote b, transfer b, remove a"),
    "all voters leave": ("A1 B1 C1 d e f", 3, 0, "promote f, remove c, promote e, remove b, promote d, transfer f, "
                         "remove a"),
    "all members leave": ("A1 B1 C1 d1", 3, 0, "remove d, remove c, remove b"),
    "a silent voter goes if a clean stop would end the majority": ("A B1 C-", 3, 0, "remove c, remove b"),
    "a short silence delays that clean stop": ("A B2 C~", 3, 0, ""),
    "a silent voter stays if the majority survives a clean stop": ("A B C1 D-", 5, 0, "remove c"),
    "a leader waits for a voter that lags": ("A1 B<", 3, 0, ""),
    "a leader skips a voter that declines": ("A1 B C!", 3, 0, "transfer b, remove a"),
    "a leader removes itself if all decline": ("A2 B! C!", 3, 0, "remove a"),
    "surplus voters are demoted, oldest first": ("A B C D E", 3, 0, "demote b, demote c"),
    "an unlisted surplus voter goes first": ("A B C D?", 3, 0, "demote d"),
    "an unresponsive surplus voter goes first": ("A B C? D~", 3, 0, "demote d"),
    "a silent surplus voter is removed": ("A B C D-", 3, 0, "remove d"),
}  # fmt: skip


@pytest.mark.parametrize(("group", "target", "spares", "steps"), CASES.values(), ids=CASES)
def test_steps(group, target, spares, steps):
    assert settle(group, target, spares)[0] == steps


def small_groups():
    for leader in ("A", "A1", "A3"):
        for size in range(5):
            for others in combinations_with_replacement(
                ["V", "V~", "V*", "V-", "V1", "V2", "l", "l?", "l<", "lx"], size
            ):
                names = ("BCDE"[at] if word[0] == "V" else "bcde"[at] for at, word in enumerate(others))
                yield " ".join([leader, *(name + word[1:] for name, word in zip(names, others, strict=True))])


def has_majority(members):
    voters = [member for member in members if member.voter]
    return sum(voter.responsive for voter in voters) >= majority(len(voters))


@pytest.mark.parametrize("target", [3, 5])
def test_no_step_ends_the_majority_or_shrinks_it_without_a_clean_stop(target):
    for group in small_groups():
        members = parse(group)
        if not has_majority(members):
            continue
        settle(group, target)
        voters = sum(member.voter for member in members)
        floor = min(target, voters) if not any(member.leaving for member in members) else 1
        while (step := next_step(members, "a", target)) is not None and step.kind != TRANSFER:
            (chosen,) = (member for member in members if member.name == step.name)
            assert step.kind != PROMOTE or chosen.is_fit, group
            if any(member.is_fit and not member.voter for member in members):
                assert "no replacement" not in step.reason, group
            assert step.kind != REMOVE or not chosen.stays, group
            assert step.kind != DEMOTE or step.name != "a", group
            members = apply(members, step)
            assert has_majority(members), group
            assert sum(member.voter for member in members) >= floor, group
            if step.name == "a":
                break
