"""Tests the search's assumptions: a frozen member is complete, and neither names nor absolute times matter.

Each assumption is compared with live cores on long random walks.
"""

import random
from collections.abc import Iterator
from dataclasses import replace
from itertools import permutations

import pytest

from coord._consensus.raft import leader
from coord._consensus.raft.core import Core
from coord._consensus.raft.election_state import ElectionState
from coord._consensus.raft.leader_state import LeaderState
from coord._consensus.raft.log import RaftLog
from coord._consensus.raft.messages import Persist, Send
from coord._consensus.raft.pending_writes import PendingWrites
from coord._consensus.raft.progress import Progress
from coord._consensus.raft.read_index import ForwardedReads, PendingReads, Rounds
from coord._consensus.raft.roles import LEADER
from simulated.exhaustive.frozen import (
    INCARNATIONS,
    KNOWN_FIELDS,
    KNOWN_PARTS,
    NAMES,
    NOW,
    FixedChance,
    FrozenDisk,
    FrozenMessage,
    FrozenSend,
    Local,
    freeze,
    freeze_message,
    rename,
    start,
    swap_names,
    thaw,
    thaw_message,
)
from simulated.exhaustive.iteration import Input, Iteration, Process, deliveries, inputs
from simulated.exhaustive.mutants import FORWARDED_SLOWLY
from simulated.exhaustive.scope import FREE, INSTANT, REAL, Scope
from support.slow import slow_after

SCOPES = [
    Scope(terms=4, entries=4, crashes=9, rounds=30, reads=30, pre_votes=REAL, stickiness=True),
    Scope(terms=4, entries=5, crashes=9, rounds=4, reads=3, pre_votes=FREE, small_appends=True),
    Scope(terms=4, entries=4, crashes=9, rounds=4, reads=3, pre_votes=INSTANT, disk_answers=INSTANT),
    replace(FORWARDED_SLOWLY, terms=2, entries=5, crashes=9, rounds=4, reads=3),
]
#: The seeds of the default run. Together, their walks cover every role and input.
WALK_SEEDS = (0, 5)
SentMessage = tuple[str, str, FrozenMessage]


def walk(scope: Scope, seed: int, steps: int = 250) -> Iterator[tuple[Process, Local, Input, Iteration]]:
    """Feed random inputs to three live cores. Yield (process, its previous state, the input, the result)."""
    rng, reads, said = random.Random(seed), 0, set[SentMessage]()
    group = [
        Process(start(name, disk, scope.settings()), disk, scope) for name, disk in zip(NAMES, scope.disks, strict=True)
    ]
    for _ in range(steps):
        process = rng.choice(group)
        local = freeze(process.core, process.disk)
        choices = inputs(local, scope, reads)
        heard = [(sender, message) for sender, to, message in sorted(said, key=repr) if to == local.name]
        for sender, message in rng.sample(heard, min(4, len(heard))):
            choices += deliveries(local, scope, sender, message)
        if len(heard) > 1:
            choices.append(("deliver", False, *rng.sample(heard, 2)))
        if rng.random() < 0.03 or not choices:
            choices = [("crash", rng.randint(0, len(local.core.in_flight)))]
        if len(choices) > 1 and rng.random() < 0.8:
            choices = [given for given in choices if given != ("timeout",)]
        given = rng.choice(choices)
        iteration = process.iteration(given)
        reads += given[0] == "read"
        # Drop the messages of old terms, which would keep the walk from making progress.
        newest = max((message[1] for _, _, message in said), default=0)
        said = {one for one in said if one[2][1] >= newest - 1}
        said |= {(local.name, to, message) for to, message in iteration.sends}
        yield process, local, given, iteration


@pytest.mark.parametrize("seed", slow_after(len(WALK_SEEDS), [*WALK_SEEDS, 1, 2, 3, 4, 6, 7]))
@pytest.mark.parametrize("scope", SCOPES, ids=Scope.describe)
def test_a_thawed_member_behaves_like_the_live_one(scope: Scope, seed: int) -> None:
    """The live core was never copied, and the thawed one is built only from the tuple."""
    for _, local, given, iteration in walk(scope, seed):
        assert freeze(thaw(local, scope.settings()), local.disk) == local, f"changed by freezing and thawing: {local}"
        assert Process.thawed(local, scope).iteration(given) == iteration, (
            f"the thawed copy of {local} behaves differently on {given}"
        )


@pytest.mark.parametrize("scope", SCOPES, ids=Scope.describe)
def test_renaming_members_does_not_change_their_behaviour(scope: Scope) -> None:
    for _, local, given, iteration in walk(scope, 99):
        for order in permutations(range(len(NAMES))):
            names = swap_names(order)
            again = Process.thawed(rename(local, names), scope).iteration(rename(given, names))
            assert again.local == rename(iteration.local, names), f"{local} renamed by {names} differs after {given}"
            assert again.sends == rename(frozenset(iteration.sends), names), (
                f"{local} renamed by {names} sends other messages on {given}"
            )


def test_the_walks_cover_every_role_and_input() -> None:
    """Otherwise the tests above would prove little."""
    met: set[str] = set()
    for scope in SCOPES:
        for seed in WALK_SEEDS:
            for _, local, given, iteration in walk(scope, seed):
                met.add(f"as {local.core.role}: {given[0]}")
                met |= {type_of[0].__name__ for _, type_of in iteration.sends}
                met |= {name for name in ("won", "committed", "acknowledged", "reads") if getattr(iteration, name)}
                if (
                    len(iteration.local.core.log) < len(local.core.log)
                    or iteration.local.core.log[: len(local.core.log)] != local.core.log
                ):
                    met.add("truncated or lost")
    wanted = {"won", "committed", "acknowledged", "reads", "truncated or lost", "Append", "Heartbeat", "ReadResponse"}
    wanted |= {
        f"as {role}: {kind}" for role in ("leader", "follower", "candidate") for kind in ("deliver", "crash", "sync")
    }
    assert wanted <= met, f"never reached: {sorted(wanted - met)}"


@pytest.mark.parametrize("seed", slow_after(2, range(12)))
def test_the_time_abstraction_covers_cores_with_real_timers(seed: int) -> None:
    """Every step of a core with real timestamps and timers must be one that the search allows."""
    scope = Scope(terms=9, entries=9, crashes=0, rounds=99, reads=0, pre_votes=REAL, stickiness=True)
    rng, now, said = random.Random(seed), NOW, list[tuple[str, Send]]()
    disk = FrozenDisk((0, ""), (), 0)
    group = {name: Process(start(name, disk, scope.settings()), disk, scope) for name in NAMES}
    for name, process in group.items():
        process.core.rng = random.Random(f"{seed} {name}")
    met: set[str] = set()
    for _ in range(600):
        now += rng.choice([0.0, 0.001, 0.02, 0.16, 0.7])
        process = rng.choice(list(group.values()))
        sender, send = said.pop(min(rng.randrange(3), len(said) - 1)) if said and rng.random() < 0.8 else ("", None)
        if send is not None:
            process = group[send.to]
        core = process.core
        before = freeze(core, process.disk)
        allowed: list[Input] = [("beat",), ("timeout",)]
        if send is not None:
            message = freeze_message(send.message)
            core.step(now, sender, INCARNATIONS[sender], thaw_message(message))
            allowed = [("deliver", late, (sender, message)) for late in (False, True)]
        elif core.writes.in_flight:
            core.persisted(now, process._sync(1))
            allowed = [("sync", 1)]
        else:
            if core.leading is not None:
                core.leading.woke_at = float("-inf")  # a leader hands over after a long pause, which is not modelled
            core.tick(now)
        sent = _take(core, said)
        after = freeze(core, process.disk)
        ways = {given: Process.thawed(before, scope).iteration(given) for given in allowed}
        made = [given for given, iteration in ways.items() if (iteration.local, iteration.sends) == (after, sent)]
        assert made or (after, sent) == (before, set()), (
            f"{before} at {now} became {after} and sent {sent}, which is not one of {ways}"
        )
        met |= {str(given[:2]) for given in made[:1]} | {core.role}
    wanted = {LEADER, "('beat',)", "('timeout',)", "('sync', 1)"}
    assert wanted <= met, f"never reached: {wanted - met}"


def _take(core: Core, said: list[tuple[str, Send]]) -> set[FrozenSend]:
    """Perform the core's commands, and return the messages that it sent."""
    sent = set()
    while commands := core.take():
        for command in commands:
            if isinstance(command, Send):
                sent.add((command.to, freeze_message(command.message)))
                said.append((core.name, command))
            elif not isinstance(command, Persist) and hasattr(command, "batches"):
                core.applied_to(command.batches[-1].last)
    return sent


def test_every_field_of_the_core_is_accounted_for() -> None:
    """A new field must go into the frozen form, or be shown not to matter; then its name goes into the list."""
    core = start("a", FrozenDisk((0, ""), (), 0), Scope().settings())
    assert set(vars(core)) == KNOWN_FIELDS[Core], f"{set(vars(core)) ^ KNOWN_FIELDS[Core]}"
    for kind in (Progress, LeaderState, ElectionState, PendingWrites):
        assert set(kind.__slots__) == KNOWN_FIELDS[kind], f"{set(kind.__slots__) ^ KNOWN_FIELDS[kind]}"
    core.become_pre_candidate("")
    core.become_candidate("")
    leader.lead(core)
    parts = {**vars(core), "rounds": core.leading.rounds, "reads": core.leading.reads}
    for part, kind in (("log", RaftLog), ("rounds", Rounds), ("reads", PendingReads), ("forwarded", ForwardedReads)):
        assert type(parts[part]) is kind, f"{part} is another class now"
    for part, fields in KNOWN_PARTS.items():
        assert set(vars(parts[part])) == fields, f"{part}: {set(vars(parts[part])) ^ fields}"


def test_the_random_source_is_fixed() -> None:
    assert FixedChance(5).uniform(1.5, 3.0) == 1.5
    assert FixedChance(5).getrandbits(62) == 5
