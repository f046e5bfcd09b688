"""A state machine with a few sessions, for tests that send it lock commands."""

from typing import Any

from coord._consensus.machine import commands, replies
from coord._consensus.machine.commands import WINDOW
from coord._consensus.machine.limits import Limits
from coord._consensus.machine.lock_table import EPOCH_SHIFT
from coord._consensus.machine.state_machine import Machine

A, B, C = 7, 8, 9
TERM = 3
EPOCH = 5


def open_gate() -> bytes:
    """Return the command with which earlier releases let the next tick resume lock grants."""
    return commands.pack((commands.OPEN_GATE,))


class Locks:
    """Applies commands to one machine in order. Each command takes its session's next sequence number."""

    def __init__(self, limits: Limits | None = None, epoch: int = EPOCH) -> None:
        self.machine = Machine(limits)
        self.sequences: dict[int, int] = {}
        self.now = 1000
        for session in (A, B, C):
            self.open(session)
        if epoch:
            self.apply(commands.set_epoch(epoch))
        self.machine.take_session_events()

    def apply(self, payload: bytes, time: int | None = None) -> Any:
        self.now = self.now if time is None else time
        return self.machine.apply(self.index + 1, TERM, self.now, payload)

    def reply(self, payload: bytes) -> Any:
        return self.apply(payload)[2]

    @property
    def index(self) -> int:
        return self.machine.applied_index

    def token(self, index: int | None = None, epoch: int = EPOCH) -> int:
        """Return the token of a grant in the entry at `index`, by default the last entry."""
        return (epoch << EPOCH_SHIFT) | (self.index if index is None else index)

    def sender(self, session: int) -> tuple[int, int, int]:
        sequence = self.sequences.get(session, 0) + 1
        self.sequences[session] = sequence
        return session, sequence, max(0, sequence - WINDOW)

    def open(self, session: int, owner: str = "", gone: bool = False) -> Any:
        owner = owner or self.owner(session)
        return self.reply(commands.open_session(session, owner, session, 10, self.machine.session_of(owner), gone))

    def owner(self, session: int) -> str:
        return f"owner {session}"

    def ask(self, session: int, name: str = "l", **options: Any) -> tuple[int, Any]:
        """Return the request and the reply."""
        sender = self.sender(session)
        return sender[1], self.reply(commands.acquire(*sender, name, **options))

    def hold(self, session: int, name: str = "l", **options: Any) -> int:
        """Acquire a lock, assert that it is granted immediately, and return the request's id."""
        request, reply = self.ask(session, name, **options)
        assert reply[0] == replies.GRANTED, f"not granted, but answered {reply}"
        return request

    def wait(self, session: int, name: str = "l", **options: Any) -> int:
        """Request a lock, assert that the request waits, and return its id."""
        request, reply = self.ask(session, name, **options)
        assert reply == (replies.WAITING,), f"not waiting, but answered {reply}"
        return request

    def release(self, session: int, request: int, name: str = "l", token: int = 0, successor: str = "") -> Any:
        held = self.machine.locks.hold(session, request)
        token = token or (1 if held is None else held.token)
        return self.reply(commands.release(*self.sender(session), name, request, token, successor))

    def cancel(self, session: int, request: int, name: str = "l") -> Any:
        return self.reply(commands.cancel(*self.sender(session), name, request))

    def downgrade(self, session: int, request: int, name: str = "l", token: int = 0) -> Any:
        held = self.machine.locks.hold(session, request)
        token = token or (1 if held is None else held.token)
        return self.reply(commands.downgrade(*self.sender(session), name, request, token))

    def set_value(self, session: int, request: int, value: bytes, name: str = "l", token: int = 0) -> Any:
        held = self.machine.locks.hold(session, request)
        token = token or (1 if held is None else held.token)
        return self.reply(commands.set_value(*self.sender(session), name, request, token, value))

    def expire(self, session: int, time: int | None = None) -> None:
        self.apply(commands.expire_session(session, TERM), time)

    def tick(self, time: int) -> None:
        self.apply(commands.tick(), time)

    def held_by(self, name: str = "l") -> list[tuple[int, int]]:
        return [(hold.session, hold.request) for hold in self.machine.locks.holders(name)]

    def waiting(self, name: str = "l") -> list[tuple[int, int]]:
        return [(waiting.session, waiting.request) for waiting in self.machine.locks.queue(name)]

    def events(self) -> list[tuple[str, str, int, int]]:
        return [(event.kind, event.name, event.session, event.request) for event in self.machine.take_lock_events()]


#: The start of epoch 1,000,000 as Unix time.
MINUTE = 1_735_689_600 + 60 * 1_000_000
