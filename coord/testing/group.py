"""`coord.testing.Group`, an in-process group of members with fault injection.

`coord.testing.realtime` runs the members on threads, and `coord.testing.virtual` runs them in virtual time.
"""

import threading
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from datetime import timedelta
from functools import partial
from types import TracebackType
from typing import Any, Protocol

from coord._consensus.machine import commands
from coord._consensus.raft.batch import encode_entry
from coord._consensus.raft.core import Core
from coord._consensus.raft.roles import LEADER
from coord._durations import in_seconds
from coord._entry_points.node import Node
from coord._features.calls.caller import caller_of
from coord._features.config.direct_writes import outside_blocks
from coord._features.pickles import publish
from coord._features.usage.callbacks import check_ignored, check_result, check_sync
from coord._member.replica import Replica, member_of
from coord.errors import CoordError
from coord.options import Options, options_or_default
from coord.testing.realtime import QUICK, RealTimeRuntime
from coord.testing.virtual import VirtualTimeRuntime

#: Default timeout of every method that waits, in seconds of the group's time.
DEFAULT_TIMEOUT = 30.0
_VIRTUAL_DELAY = 0.001

__all__ = ["DEFAULT_TIMEOUT", "QUICK", "Group", "GroupRuntime"]

type Link = tuple[str, str]


class GroupRuntime(Protocol):
    """Runs the members in real or virtual time. `Group` validates all arguments before calling these methods."""

    virtual: bool

    def now(self) -> float:
        """Return the seconds since this object was created."""
        ...

    def start(self, name: str) -> Node:
        """Start a new node on the member's disk."""
        ...

    def kill(self, name: str) -> None: ...

    def pause(self, name: str) -> bool: ...

    def resume(self, name: str) -> None: ...

    def cut(self, links: Collection[Link]) -> None:
        """Cut the given network links, in addition to any links that are already cut."""
        ...

    def partition(self, sides: Sequence[Collection[str]]) -> None:
        """Cut all network links between members on different sides, and restore all other links."""
        ...

    def heal(self) -> None: ...

    def set_conditions(self, *, loss: float, delay: float) -> None: ...

    def wait(self, condition: Callable[[], object], seconds: float) -> bool:
        """Wait until `condition()` is true. Return False if it is still false after `seconds`."""
        ...

    def close(self) -> None: ...


class Group:
    """An in-process group of real nodes that run on a simulated network and simulated disks.

    `group["a"]` is the `coord.Node` of member `a`. Pass it to the code under test, then inject a fault. Data that
    members wrote to disk survives `kill` and `restart`. The group opens no ports and writes no real files. Unlike on
    real members, the leader's local copy always includes the writes that have returned on a follower.

    In real time (the default), every node has its own background thread and uses short election timeouts
    (`coord.testing.QUICK`). In virtual time, everything runs on the calling thread. Calls to the group and its nodes
    advance simulated time until they complete, so tests run quickly, and the same `seed` reproduces the same run.

    Only blocking calls advance virtual time, so use `wait_until` instead of polling with local reads. Event loops do
    not advance it, and other threads get a RuntimeError. Callbacks run in your thread, one at a time for each member,
    and may block. `concurrent.futures.wait` and `as_completed` raise an error. So does a wait without a timeout, after
    600 virtual seconds. A leader or shard function should therefore `yield` instead of waiting for `stopping`. The
    wrappers of `wrap_work` then surround its two parts separately.

    Schedules run as virtual time advances, and the simulated wall clock starts at 2026-01-01 00:00 UTC. Every heartbeat
    is simulated, so one virtual hour takes several real seconds. Use short intervals in tests. Virtual time does not
    run the periodic tasks of coord's background thread, so it logs no problems, outages or unserved work.

    Everything above the network and the disk is production code. The group does not simulate membership changes,
    sockets, encryption, disk faults, clock drift, signals, forks or follower commit.

    Methods accept a member's name or its `coord.Node`. They raise KeyError for an unknown member, RuntimeError for an
    operation that is not possible in the current state, and ValueError for an invalid value. A wait that times out
    raises TimeoutError, whose message includes the state of the group.
    """

    def __init__(
        self,
        names: Iterable[str] | None = None,
        *,
        members: int | None = None,
        options: Options | Mapping[str, Options] | None = None,
        seed: int = 0,
        virtual: bool = False,
        loss: float = 0.0,
        delay: float | timedelta | None = None,
        trace: Callable[[str], None] | None = None,
    ) -> None:
        """names: an odd number of member names. Defaults to a, b, c and so on.
        members: the number of members if `names` is None. Must be odd. Defaults to 3.
        options: one `coord.Options` for all members, or a dict by member name. Defaults to `QUICK` in real time and to
            `Options()` in virtual time.
        seed: the seed for all random choices. In real time, it only determines which messages are lost.
        virtual: whether the group runs in virtual time.
        loss, delay: see the properties of the same names. `delay` defaults to 0 in real time and 1 ms in virtual time.
        trace: a function that is called with a line of text for every event. Requires virtual time.
        """
        self.names = _names(names, members)
        self.seed = seed
        each = _options(options, self.names, virtual)
        self._runtime: GroupRuntime
        if virtual:
            self._runtime = VirtualTimeRuntime(
                self.names, each, seed, None if trace is None else _checked(trace, "trace")
            )
        elif trace is not None:
            raise ValueError("trace is supported only with virtual=True, because real time uses several threads.")
        else:
            self._runtime = RealTimeRuntime(self.names, each, seed)
        self._nodes: dict[str, Node] = {}
        self._lock = threading.RLock()
        self._killed: set[str] = set()
        self._paused: set[str] = set()
        self._cuts: set[Link] = set()
        #: The name of the leader that was found last.
        self._found = ""
        self._loss, self._delay = 0.0, 0.0
        self._state = "not started. Call start(), or use it in a with statement."
        self._set_conditions(loss, _VIRTUAL_DELAY if delay is None and virtual else delay or 0.0)

    # -- lifecycle

    def start(self) -> Group:
        """Start all members and return this group. A leader may not have been elected yet, in which case calls to the
        nodes wait for the election."""
        if self._nodes or self._state == _CLOSED:
            raise RuntimeError(f"This group was {'closed' if self._state else 'started already'}. Create a new one.")
        self._state = ""
        try:
            for name in self.names:
                self._nodes[name] = self._runtime.start(name)
        except BaseException:
            self.close()
            raise
        return self

    def close(self) -> None:
        """Stop all members as if they were killed. This method is idempotent and never hangs."""
        if self._state != _CLOSED:
            self._state = _CLOSED
            self._runtime.close()

    def __enter__(self) -> Group:
        if not self._nodes:
            self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __getitem__(self, name: str) -> Node:
        """Return the member's current node, which `restart` replaces."""
        return self._nodes[self._known(name)]

    def __repr__(self) -> str:
        kind = "virtual" if self._runtime.virtual else "real"
        return f"coord.testing.Group({', '.join(self.names)}; {kind} time, seed {self.seed})"

    @property
    def now(self) -> float:
        """Seconds of real or virtual time since the group was created."""
        return self._runtime.now()

    # -- roles

    @property
    def running(self) -> list[Node]:
        """The running nodes, including nodes that are paused."""
        self._check_open()
        return [self._nodes[name] for name in self.names if self._runs(name)]

    def leader(self, timeout: float | timedelta = DEFAULT_TIMEOUT) -> Node:
        """Wait for a leader, and return its node.

        The leader must be able to serve requests, and all reachable members must follow it.
        """
        self.wait_until(self._find_leader, timeout, "a Raft leader")
        # It may have lost its leadership again by now; then the last leader found is as good an answer as any.
        return self._nodes[self._found]

    def followers(self, timeout: float | timedelta = DEFAULT_TIMEOUT) -> list[Node]:
        """Wait until there is a leader, and return the nodes that follow it."""
        leader = self.leader(timeout)
        return [self._nodes[name] for name in self._unpaused() if self._core(name).leader == leader.name != name]

    # -- faults

    def kill(self, member: str | Node) -> None:
        """Simulate killing the member's process, without closing its session or transferring leadership.

        The other members detect the failure immediately, unless they are partitioned from the member. Calls that are
        waiting for the member raise an exception. Its disk is preserved.
        """
        with self._lock:
            name = self._must_run(member, "killed")
            self._runtime.kill(name)
            self._killed.add(name)
            self._paused.discard(name)

    def restart(self, member: str | Node) -> Node:
        """Restart a killed, stopped or failed member with its existing disk. Return its new node, which also becomes
        `group[name]`."""
        with self._lock:
            name = self._known(member)
            if self._runs(name):
                raise RuntimeError(f"Cannot restart member {name!r} while it is running. Call kill() or stop() first.")
            self._paused.discard(name)
            self._nodes[name] = node = self._runtime.start(name)
            self._killed.discard(name)
            return node

    def pause(self, member: str | Node) -> None:
        """Suspend the member until `resume`, as SIGSTOP does. Messages to it are queued, and calls to its node block
        until they time out. Your own code keeps running, and reads with `max_age=math.inf` still work."""
        with self._lock:
            name = self._must_run(member, "paused")
            if name in self._paused:
                raise RuntimeError(f"Member {name!r} is already paused. Call resume() first.")
            if not self._runtime.pause(name):
                self._runtime.resume(name)
                raise RuntimeError(f"Member {name!r} could not be paused. Its thread is hung or has just exited.")
            self._paused.add(name)

    def resume(self, member: str | Node) -> None:
        """Resume a paused member, which then handles all queued messages."""
        with self._lock:
            name = self._must_run(member, "resumed")
            if name not in self._paused:
                raise RuntimeError(f"Member {name!r} is not paused, so it cannot be resumed.")
            self._paused.discard(name)
            self._runtime.resume(name)

    def partition(self, *sides: Iterable[str | Node] | str) -> None:
        """Partition the network so that only members on the same side can reach each other. Unlisted members form one
        more side, so `partition(["a"])` isolates `a`. Replaces all earlier partitions and cuts."""
        with self._lock:
            named = [[self._known(member) for member in ([side] if isinstance(side, str) else side)] for side in sides]
            flat = [name for side in named for name in side]
            twice = sorted({name for name in flat if flat.count(name) > 1})
            if twice:
                raise ValueError(f"Member {twice[0]!r} is listed twice. Each member must be on exactly one side.")
            groups = [side for side in (*named, [name for name in self.names if name not in flat]) if side]
            if len(groups) < 2:
                raise ValueError(
                    "All members are on one side, so there is no partition. To end a partition, call heal()."
                )
            self._runtime.partition(groups)
            side_of = {name: number for number, side in enumerate(groups) for name in side}
            self._cuts = {(one, other) for one in self.names for other in self.names if side_of[one] != side_of[other]}

    def cut(self, source: str | Node, target: str | Node) -> None:
        """Drop all messages from `source` to `target`. The other direction and any earlier cuts are unaffected."""
        with self._lock:
            link = self._known(source), self._known(target)
            if link[0] == link[1]:
                raise ValueError(f"Cannot cut the link from member {link[0]!r} to itself. Pass two different members.")
            self._runtime.cut([link])
            self._cuts.add(link)

    def heal(self) -> None:
        """Remove all partitions and cuts. Paused members stay paused, and killed members stay down."""
        with self._lock:
            self._check_open()
            self._runtime.heal()
            self._cuts.clear()

    @property
    def loss(self) -> float:
        """The fraction of messages that are lost, from 0 to 1. May be set at any time."""
        return self._loss

    @loss.setter
    def loss(self, share: float) -> None:
        self._set_conditions(share, self._delay)

    @property
    def delay(self) -> float:
        """The one-way network latency in seconds. May be set at any time."""
        return self._delay

    @delay.setter
    def delay(self, seconds: float | timedelta) -> None:
        self._set_conditions(self._loss, seconds)

    def lose_lock_now(self, member: str | Node, timeout: float | timedelta = DEFAULT_TIMEOUT) -> None:
        """End the member's session immediately, so that it loses its locks, leaderships and ephemeral keys.

        The member is otherwise unaffected, and soon opens a new session if it is running. Returns once the leader and
        every member that it can reach know that the session has ended. A partitioned or paused member finds out later.
        """
        name = self._known(member)
        deadline = self.now + in_seconds(timeout)
        while True:
            leader = self.leader(max(0.0, deadline - self.now))
            replica = member_of(caller_of(leader).running_loop())
            index = _on_its_thread(leader, partial(_end_session, replica, name))
            if index and self._wait_applied(replica, index, max(0.0, deadline - self.now)):
                return
            if index is None and not self._runs(name):
                raise RuntimeError(f"Member {name!r} is not running and has no session, so it holds no locks.")
            moved = partial(_has_moved, replica, replica.machine.applied_index, refused=index == 0)
            self.wait_until(moved, max(0.0, deadline - self.now), f"a session of {name!r} to end")

    # -- time

    def wait_until(
        self, condition: Callable[[], Any], timeout: float | timedelta = DEFAULT_TIMEOUT, what: str = ""
    ) -> Any:
        """Wait until `condition()` returns a true value, and return that value.

        The condition is checked after any activity of a member, and may be slow. Raises TimeoutError with the state of
        the group after `timeout` seconds.
        """
        self._check_open()
        check_sync(condition, "wait_until")
        found: list[Any] = []

        def poll() -> bool:
            found[:] = [check_result(condition(), "wait_until")]
            return bool(found[0])

        timeout = in_seconds(timeout)
        if not self._runtime.wait(poll, timeout):
            raise TimeoutError(
                f"Timed out after {timeout:g} s waiting for {what or 'the condition'}.\n{self.describe()}"
            )
        return found[0]

    def wait_converged(self, timeout: float | timedelta = DEFAULT_TIMEOUT) -> str:
        """Wait until every running member has applied the leader's whole log. Returns their common state hash."""
        state_hash: str = self.wait_until(self._find_hash, timeout, "all running members to converge")
        return state_hash

    def run(self, seconds: float | timedelta) -> None:
        """Advance virtual time by `seconds`. Can replace `time.sleep` in the code under test."""
        self._virtual_only("run()", "wait for a specific condition with wait_until()")
        seconds = in_seconds(seconds, "seconds")
        if not seconds >= 0:
            raise ValueError(f"seconds must not be negative, because time can only move forward; got {seconds!r}.")
        self._runtime.wait(lambda: False, seconds)

    def after(self, seconds: float | timedelta, action: Callable[..., Any], *arguments: Any) -> None:
        """Call `action(*arguments)` after `seconds` of virtual time, even in the middle of a blocking call.

        An example is `group.after(0.5, group.kill, "a")`. An exception from `action` propagates to the call that is
        advancing the time.
        """
        self._virtual_only("after()", "use a threading.Timer, or make the blocking call in another thread")
        assert isinstance(self._runtime, VirtualTimeRuntime)
        event = outside_blocks()(_checked(action, "after"))
        self._runtime.simulation.timeline.after(in_seconds(seconds, "seconds"), event, *arguments)

    def describe(self) -> str:
        """Return the state of the group as multi-line text. Never blocks."""
        lines = [f"{self!r}, {self.now:.3f} s after its start{f': {self._state}' if self._state else ''}"]
        lines += [f"  {name}: {self._describe(name)}" for name in self._nodes]
        if self._cuts:
            lines.append("  cut: " + ", ".join(f"{source} -> {target}" for source, target in sorted(self._cuts)))
        if self._loss or self._delay:
            lines.append(f"  the network loses {self._loss:.0%} of messages, with a delay of {1000 * self._delay:g} ms")
        return "\n".join(lines)

    # -- internals

    def _describe(self, name: str) -> str:
        if not self._runs(name):
            return self._why_not(name)
        core = self._core(name)
        role = "leads" if core.role == LEADER else f"follows {core.leader}" if core.leader else "knows no Raft leader"
        applied = self._replica(name).machine.applied_index
        return f"{'paused; ' if name in self._paused else ''}{role}, term {core.term}, applied {applied}"

    def _set_conditions(self, loss: float, delay: float | timedelta) -> None:
        delay = in_seconds(delay, "delay")
        if not 0 <= loss <= 1:
            raise ValueError(f"loss must be a fraction from 0 to 1, got {loss!r}.")
        if not 0 <= delay < float("inf"):
            raise ValueError(f"delay must be a non-negative number of seconds, got {delay!r}.")
        self._runtime.set_conditions(loss=loss, delay=delay)
        self._loss, self._delay = loss, delay

    def _check_open(self) -> None:
        if self._state:
            raise RuntimeError(f"This group is {self._state}")

    def _virtual_only(self, what: str, instead: str) -> None:
        self._check_open()
        if not self._runtime.virtual:
            raise RuntimeError(f"{what} requires virtual time. In real time, {instead}.")

    def _known(self, member: str | Node) -> str:
        self._check_open()
        name = member.name if isinstance(member, Node) else member
        if name not in self.names:
            raise KeyError(f"There is no member {name!r} in this group. Its members are {', '.join(self.names)}.")
        return name

    def _must_run(self, member: str | Node, done: str) -> str:
        name = self._known(member)
        if not self._runs(name):
            raise RuntimeError(
                f"Member {name!r} cannot be {done} because it is not running ({self._why_not(name)}). "
                f"Call restart({name!r}) first."
            )
        return name

    def _runs(self, name: str) -> bool:
        loop = caller_of(self._nodes[name]).loop
        return loop is not None and loop.running and member_of(loop).failure is None

    def _why_not(self, name: str) -> str:
        if name in self._killed:
            return "it was killed"
        loop = caller_of(self._nodes[name]).loop
        failure = member_of(loop).failure if loop is not None else None
        return str(failure) if failure is not None else "it was stopped"

    def _replica(self, name: str) -> Replica:
        loop = caller_of(self._nodes[name]).loop
        assert loop is not None
        return member_of(loop)

    def _core(self, name: str) -> Core:
        return self._replica(name).core

    def _unpaused(self) -> list[str]:
        return [name for name in self.names if self._runs(name) and name not in self._paused]

    def _reached_by(self, source: str) -> list[str]:
        """Return the members that can exchange messages with `source`, including `source` itself."""
        return [
            name for name in self._unpaused() if (name, source) not in self._cuts and (source, name) not in self._cuts
        ]

    def _find_leader(self) -> bool:
        """Return whether the group has an agreed leader.

        The leader must be able to reach a majority, and every member that it can reach must follow it.

        As a side effect, this stores the leader's name.
        """
        awake = self._unpaused()
        leading = [name for name in awake if self._core(name).is_established_leader]
        if not leading:
            return False
        leader = max(leading, key=lambda name: self._core(name).term)
        term = self._core(leader).term
        self._found = leader
        reached = self._reached_by(leader)
        # Members that are partitioned from the leader may not know about it yet, so they are ignored.
        agree = all((self._core(name).leader, self._core(name).term) == (leader, term) for name in reached)
        return agree and len(reached) > len(self.names) // 2

    def _find_hash(self) -> str:
        """Return the common state hash of all running members, or "" while they differ."""
        if not self._find_leader():
            return ""
        last = self._core(self._found).log.last_index
        running = [name for name in self.names if self._runs(name)]
        if any(name in self._paused or self._replica(name).machine.applied_index != last for name in running):
            return ""
        found = {}
        for name in running:
            try:
                found[name] = self._nodes[name].status()
            except CoordError:
                return ""
        hashes = {status.state_hash for status in found.values() if status.applied_index == last}
        if len({status.applied_index for status in found.values()}) != 1:
            return ""
        assert len(hashes) == 1, f"members differ at index {last}: { {n: s.state_hash for n, s in found.items()} }"
        return hashes.pop()

    def _wait_applied(self, replica: Replica, index: int, timeout: float) -> bool:
        """Wait until `index` has been applied by the leader and by all members that it can reach.

        The wait also ends if the leader steps down. Returns whether the leader itself has applied `index`.
        """
        name = replica.identity.name

        def known() -> bool:
            return not _leads(replica) or all(
                self._replica(other).machine.applied_index >= index for other in self._reached_by(name)
            )

        self.wait_until(known, timeout, f"all members to apply the end of the session at index {index}")
        return replica.machine.applied_index >= index


_CLOSED = "closed. Create a new one."


def _checked(callback: Callable[..., object], what: str) -> Callable[..., None]:
    check_sync(callback, what)
    return lambda *arguments: check_ignored(callback(*arguments), what)


def _names(names: Iterable[str] | None, members: int | None) -> tuple[str, ...]:
    if names is None:
        count = 3 if members is None else members
        if not isinstance(count, int) or not 1 <= count <= 25 or count % 2 == 0:
            raise ValueError(f"members must be an odd number from 1 to 25, got {count!r}.")
        return tuple("abcdefghijklmnopqrstuvwxyz"[:count])
    if isinstance(names, str):
        raise ValueError(f"names must be a sequence of names, such as ('a', 'b', 'c'), got {names!r}.")
    given = tuple(names)
    if len(set(given)) != len(given) or len(given) % 2 == 0:
        raise ValueError(f"names must contain an odd number of different names, got {given!r}.")
    if members is not None and members != len(given):
        raise ValueError(f"members={members}, but there are {len(given)} names. Pass either members or names.")
    return given


def _options(
    options: Options | Mapping[str, Options] | None, names: Sequence[str], virtual: bool
) -> dict[str, Options]:
    usual = Options() if virtual else QUICK
    if not isinstance(options, Mapping):
        return dict.fromkeys(names, options_or_default(options or usual))
    unknown = sorted(set(options) - set(names))
    if unknown:
        if not isinstance(options[unknown[0]], Options):
            options_or_default(options)  # rejects a dict of fields, as the other entry points do
        raise ValueError(f"options contains {unknown[0]!r}, which is not a member. The members are {', '.join(names)}.")
    return {name: options_or_default(options.get(name, usual)) for name in names}


def _leads(replica: Replica) -> bool:
    return replica.failure is None and replica.core.is_established_leader


def _has_moved(replica: Replica, applied: int, *, refused: bool) -> bool:
    """Return whether the state has changed since the last attempt, so that a retry may succeed."""
    return not _leads(replica) or replica.machine.applied_index != applied or (refused and replica.core.accepting)


def _end_session(replica: Replica, owner: str) -> int | None:
    """Propose the expiry of the session of member `owner`. Runs on the leader's thread. Return the log index, 0 if the
    leader rejected the proposal, or None if the member has no session."""
    core = replica.core
    for session, (name, _) in replica.machine.session_ttls().items():
        if name == owner:
            return core.propose(core.now, [encode_entry(commands.expire_session(session, core.term))])
    return None


def _on_its_thread(node: Node, function: Callable[[], int | None]) -> int | None:
    """Call `function` on the node's background thread. Return its result, or 0 if the member has just stopped."""
    try:
        done: int | None = caller_of(node).running_loop().call(function, DEFAULT_TIMEOUT)
    except CoordError:
        return 0
    return done


publish("coord.testing", [Group])
