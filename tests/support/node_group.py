"""Groups of members in this process, on real sockets, that a test can partition."""

import os
import threading
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

import coord
from coord._backends.member import MemberBackend
from coord._consensus.raft.election import FAST_ELECTION_ROUNDS
from coord._platform.clock import clock
from coord.transports.zeromq import ZeroMQTransport
from support.safety import check_states
from support.waiting import MAX_WAIT, until

#: Detects failures quickly. On a busy machine this causes more elections and lost sessions, but never wrong
#: answers. Use it only if the test waits for a timeout.
QUICK = coord.Options(heartbeat=0.05, election_timeout=(0.3, 0.6), session_ttl=2.0, default_timeout=MAX_WAIT)
#: No leader is deposed and no session lost because the machine is busy.
STEADY = replace(QUICK, election_timeout=(5.0, 10.0), session_ttl=60.0)


def await_renewal(hold: coord.Hold) -> None:
    """Wait until the session of `hold` has been renewed once more. This compares expiry times, because a slow renewal
    may not increase `remaining()`. The order of the clock reads ensures that a delay between them is not mistaken for a
    renewal."""
    ends_at = hold.remaining() + clock()
    until(lambda: clock() + hold.remaining() > ends_at, "a renewal")


class PartitionableTransport(ZeroMQTransport):
    """Silently drops incoming frames while `deaf` is set, and outgoing frames while `mute` is set."""

    deaf = False
    mute = False

    def send(self, peer: str, frame: bytes) -> bool:
        return True if self.mute else super().send(peer, frame)

    def receive(self, limit: int) -> list[tuple[bytes, bytes]]:
        frames = super().receive(limit)
        return [] if self.deaf else frames


class PartitionableMember(MemberBackend):
    def _transport(self) -> PartitionableTransport:
        self.network = PartitionableTransport(
            self.config.bind, max_frame_bytes=self.options.max_frame_bytes, clock=clock
        )
        return self.network


class PartitionableNode(coord.Node):
    """A node that can be partitioned from its group."""

    def __init__(self, *arguments, **settings):
        super().__init__(*arguments, **settings)
        self._backend = PartitionableMember(self, self._backend.config, settings.get("healthcheck"))

    @property
    def network(self) -> PartitionableTransport:
        return self._backend.network

    def cut_off(self) -> None:
        self.network.deaf = self.network.mute = True

    def reconnect(self) -> None:
        self.network.deaf = self.network.mute = False
        self.network.wake()

    @property
    def session_id(self) -> int:
        """The id of the current session, or 0 if none is open."""
        replica = self._caller.running_loop().engine
        return replica.numbering.session if replica.session_open else 0


def campaign_now(node: coord.Node) -> None:
    """Make a node that has no leader campaign now and retry soon, without waiting for an election timeout."""
    loop = node._caller.running_loop()

    def stand() -> None:
        core = loop.engine.core
        if core.leader is None and core.election.fast_rounds == 0:
            core.election.fast_rounds, core.election.due = FAST_ELECTION_ROUNDS, loop.clock()
            core.tick(core.election.due)

    loop.post(stand)


class Group:
    """Members a, b and c. Stopped members start again as new nodes, with their data if the group is durable."""

    def __init__(
        self,
        directory: str,
        *,
        durable: bool = False,
        expect: int | None = None,
        options: coord.Options = STEADY,
        **changes: Any,
    ) -> None:
        self._directory = directory
        self._expect = expect
        self._durable = durable
        self.options = replace(options, **changes)
        self.peers = {name: f"ipc://{directory}/{name}" for name in "abc"}
        #: The running members.
        self.nodes: dict[str, PartitionableNode] = {}

    def make(self, name: str) -> PartitionableNode:
        return PartitionableNode(
            name,
            bind=self.peers[name],
            peers=self.peers,
            data_dir=os.path.join(self._directory, f"{name}.data") if self._durable else None,
            expect=self._expect,
            options=self.options,
            registry=None,
        )

    def start(self, *names: str) -> None:
        for name in names or self.peers:
            self.nodes[name] = self.make(name)
            self.nodes[name].start()
        campaign_now(next(iter(self.nodes.values())))

    def stop(self, *names: str) -> None:
        for name in names or tuple(self.nodes):
            self.nodes.pop(name).stop()

    def leader(self, among: Iterable[str] = ()) -> PartitionableNode:
        """Wait until the leader is ready and all running members, or those in `among`, follow it. Return the leader."""

        def agreed() -> PartitionableNode | None:
            found = [self.nodes[name].status() for name in (among or self.nodes)]
            names = {status.leader for status in found}
            if len(names) != 1 or len({status.term for status in found}) != 1:
                return None
            leader = self.nodes.get(names.pop() or "")
            return leader if leader is not None and leader.status().quorum_ok else None

        node: PartitionableNode = until(agreed, "agreement on a leader")
        return node

    def followers(self) -> list[PartitionableNode]:
        leader = self.leader()
        return [node for node in self.nodes.values() if node is not leader]

    def close(self) -> None:
        for node in self.nodes.values():
            if hasattr(node, "network"):
                node.reconnect()
        # Stop them concurrently and without a timeout, or each would wait to transfer the leadership.
        threads = [threading.Thread(target=_end, args=(node,)) for node in self.nodes.values()]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        self.nodes = {}


def _end(node: PartitionableNode) -> None:
    node.stop(0.0)
    if node._caller.loop is not None:
        node._caller.loop._thread.join(MAX_WAIT)


def converged(*nodes: coord.Node) -> str:
    """Wait until the nodes have applied the same index, and return their common state hash."""

    def shared() -> str:
        found = [node.status() for node in nodes]
        check_states({"applied_index": status.applied_index, "state_hash": status.state_hash} for status in found)
        return found[0].state_hash if len({status.applied_index for status in found}) == 1 else ""

    state_hash: str = until(shared, "equal states")
    return state_hash
