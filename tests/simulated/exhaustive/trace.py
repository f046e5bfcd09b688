"""Replays the steps that lead to a violation, and formats them for reading.

The replay uses three cores that live from the first step to the last, without copying, caching or renaming. Only their
timestamps are reset before each iteration, as in the search. A violation that recurs here is therefore a bug in the
core, not in the search.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from coord._consensus.raft.membership import read_membership
from coord._consensus.raft.messages import Append, Heartbeat
from simulated.exhaustive.frozen import NAMES, FrozenLog, FrozenMessage, Local, freeze, start
from simulated.exhaustive.iteration import Input, Iteration, Process, Step, Violation, deliveries, require
from simulated.exhaustive.rules import History, check_group
from simulated.exhaustive.scope import FREE, Scope

#: (sender, to, message)
SentMessage = tuple[str, str, FrozenMessage]


@dataclass
class Line:
    """One step of a trace, with its description."""

    step: Step
    #: Whether this is a free response (see `search`). The trace shows it only if a member receives it.
    free: bool
    sent: set[SentMessage]
    text: str


@dataclass
class Trace:
    """Three live cores, and the messages and steps so far."""

    scope: Scope
    group: list[Process] = field(default_factory=list)
    #: Each message ever sent, and the index of the line that first sent it.
    said: dict[SentMessage, int] = field(default_factory=dict)
    history: History = field(default_factory=History)
    lines: list[Line] = field(default_factory=list)
    violation: str = ""

    def __post_init__(self) -> None:
        for name, disk in zip(NAMES, self.scope.disks, strict=True):
            self.group.append(Process(start(name, disk, self.scope.settings()), disk, self.scope))
        for words in self.scope.opening:
            self._open(words)
            assert not self.violation, f"in the opening: {self.violation}"

    def _open(self, words: str) -> None:
        """Run one step of the scope's opening."""
        name, what, *more = words.split()
        if what == ">":
            (to,) = more
            heard = {
                line.step[1][2]
                for line in self.lines
                if line.step[0] == NAMES.index(to) and line.step[1][0] == "deliver"
            }
            for sender, receiver, message in list(self.said):
                if (sender, receiver) == (name, to) and (sender, message) not in heard:
                    self._step((NAMES.index(to), ("deliver", True, (sender, message))), free=False)
        elif what in ("serves", "starts"):
            self._step((NAMES.index(name), ("forward" if what == "serves" else "change", *more)), free=False)
        else:
            place = NAMES.index(name)
            waiting = len(self.group[place].core.writes.in_flight)
            given = {
                "stands": ("timeout",),
                "beats": ("beat",),
                "proposes": ("propose",),
                "syncs": ("sync", waiting),
                "crashes": ("crash", 0),
            }[what]
            self._step((place, given), free=False)
            if what == "stands" and self.scope.pre_votes == FREE:
                self._step((place, ("pre-vote",)), free=False)

    def replay(self, steps: Sequence[Step]) -> str:
        """Run the steps, and return the violation at their end, or "". Raise AssertionError if a step is impossible."""
        for step in steps:
            if self.violation:
                raise AssertionError(f"the steps continue after a violation: {self.violation}")
            self._step(step, free=False)
            if not self.violation:
                self._answer()
        return self.violation

    def text(self) -> str:
        """Return the relevant steps as numbered lines, followed by the violation."""
        kept = [self.lines[number] for number in sorted(self._mattered())]
        numbered = [f"{number:3}. {line.text}" for number, line in enumerate(kept, start=1)]
        return "\n".join([*numbered, f"     {self.violation or 'nothing is wrong'}"])

    def locals(self) -> list[Local]:
        return [freeze(process.core, process.disk) for process in self.group]

    def _step(self, step: Step, *, free: bool) -> None:
        place, given = step
        inner = given[1] if given[0] == "cut short" else given
        for sender, message in inner[2:] if inner[0] == "deliver" else ():
            assert (sender, NAMES[place], message) in self.said, f"nobody said that: {sender} {message}"
        process = self.group[place]
        try:
            iteration = process.iteration(given)
        except Violation as violation:
            self.violation = f"{NAMES[place]}: {violation}"
            self.lines.append(Line(step, free, set(), f"{NAMES[place]} {_describe_input(given)}"))
            return
        if given[0] in ("crash", "cut short"):
            self.history = self.history._replace(crashes=self.history.crashes + 1)
        elif given[0] == "read":
            self.history = self.history._replace(asked=(*self.history.asked, len(self.history.committed)))
        sent = {(NAMES[place], to, message) for to, message in iteration.sends}
        self.lines.append(Line(step, free, sent, _describe_iteration(given, iteration)))
        try:
            if iteration.won:
                self._nobody_else_led(NAMES[place], iteration.local.core.term)
            self.history = check_group(iteration, self.locals(), self.history, harm_only=self.scope.harm_only)
        except Violation as violation:
            self.violation = str(violation)
        for one in sorted(sent, key=repr):
            self.said.setdefault(one, len(self.lines) - 1)

    def _nobody_else_led(self, name: str, term: int) -> None:
        for sender, _, message in self.said:
            leads = message[0] in (Append, Heartbeat) and message[1] == term
            require(sender == name or not leads, f"{sender} led term {term}, now {name} does")

    def _answer(self) -> None:
        """Send all free responses, which change no member. See `simulated.exhaustive.search`."""
        again = True
        while again and not self.violation:
            again = False
            for sender, to, message in list(self.said):
                place = NAMES.index(to)
                local = self.locals()[place]
                for given in deliveries(local, self.scope, sender, message):
                    try:
                        iteration = Process.thawed(local, self.scope).iteration(given)
                    except Violation:
                        continue
                    news = {(to, *send) for send in iteration.sends} - self.said.keys()
                    if iteration.local == local and news and not self.violation:
                        self._step((place, given), free=True)
                        again = True

    def _mattered(self) -> set[int]:
        """Return the indexes of the lines that are real steps, and of those that sent the messages these receive."""
        wanted: set[int] = set()
        for number in range(len(self.lines) - 1, -1, -1):
            line = self.lines[number]
            if line.free and number not in wanted and number != len(self.lines) - 1:
                continue
            wanted.add(number)
            place, given = line.step
            inner = given[1] if given[0] == "cut short" else given
            if inner[0] == "deliver":
                wanted.update(self.said[sender, NAMES[place], message] for sender, message in inner[2:])
        return wanted


def _describe_iteration(given: Input, iteration: Iteration) -> str:
    local = iteration.local
    core = local.core
    text = f"{local.name} {_describe_input(given)}\n       is {core.role} in term {core.term}"
    text += f", voted {core.vote}" if core.vote else ""
    text += f", log {_log(core.log)}, committed {core.commit}; on disk term {local.disk.hard_state[0]}"
    text += f", vote {local.disk.hard_state[1] or 'none'}, log {_log(local.disk.log)}"
    for to, message in sorted(iteration.sends, key=repr):
        text += f"\n       to {to}: {_describe_message(message)}"
    return text


def _describe_input(given: Input) -> str:
    kind = given[0]
    if kind == "deliver":
        late = ", after a long silence," if given[1] else ""
        return f"receives{late} " + " and ".join(
            f"from {sender}: {_describe_message(said)}" for sender, said in given[2:]
        )
    if kind == "cut short":
        return f"{_describe_input(given[1])}, and crashes before any write reaches its disk; restarts"
    return {
        "timeout": "times out",
        "pre-vote": "wins the pre-vote",
        "beat": "sends its heartbeats",
        "propose": "takes a proposal",
        "forward": f"takes a proposal from {given[-1]}",
        "change": f"is asked to {' '.join(map(str, given[1:]))}",
        "read": f"is asked for read {given[-1]}",
        "sync": f"has its oldest {given[-1]} writes on disk",
        "crash": f"crashes with the oldest {given[-1]} pending writes on disk; restarts",
    }[kind]


def _describe_message(message: FrozenMessage) -> str:
    kind, *values = message
    fields: list[Any] = list(kind.__dataclass_fields__)
    shown = [
        f"{name}={_log(value) if name == 'batches' else value}" for name, value in zip(fields, values, strict=True)
    ]
    return f"{kind.__name__}({', '.join(one for one in shown if not one.endswith('=False'))})"


def _log(log: FrozenLog) -> str:
    """The terms of its entries, as in the paper, and the voters of each membership."""
    return "[" + " ".join(_describe_batch(*batch) for batch in log) + "]"


def _describe_batch(kind: int | bytes, term: int, first: int, count: int) -> str:
    voters = f"({'+'.join(map(''.join, read_membership(kind).quorums))})" if isinstance(kind, bytes) else ""
    return f"{first}:t{term}{voters}" + ("" if count == 1 else f"x{count}")
