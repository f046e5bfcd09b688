"""Three networks for a group, with one interface for partitioning them.

`Namespaces` puts each member in its own network namespace, behind a router that drops packets. It needs root. `Proxies`
uses loopback with a proxy for each pair of members. It needs no privileges, and can also add latency and limit
bandwidth. `Plain` is loopback without faults.
"""

import itertools
import os
import shutil
import subprocess
from collections.abc import Iterable
from pathlib import Path

from real.campaigns.faults.proxy import Link, Proxy
from support.ports import free_addresses

#: One direction between two members: the sender and the receiver.
Way = tuple[str, str]
#: The programs that `Namespaces` runs, from iproute2 and util-linux.
_TOOLS = ("ip", "ss", "unshare", "nsenter")


class Network:
    """The base class of the networks. It tracks the directions that are cut."""

    kind = "plain"

    def __init__(self, names: str) -> None:
        self.names = names
        self.ways: list[Way] = list(itertools.permutations(names, 2))
        self.addresses: dict[str, str] = dict(zip(names, free_addresses(), strict=False))
        self._cut: set[Way] = set()

    # -- For members

    def bind(self, name: str) -> str:
        """Return the address on which `name` listens."""
        return self.addresses[name]

    def peers(self, name: str) -> dict[str, str]:
        """Return the addresses at which `name` reaches the members."""
        return self.addresses

    def prefix(self, name: str) -> list[str]:
        """Return the command that must wrap the process of `name`."""
        return []

    # -- For scenarios

    def cut(self, ways: Iterable[Way]) -> None:
        """Cut exactly these directions, and heal all others."""
        wanted = set(ways)
        self._change(sorted(wanted - self._cut), sorted(self._cut - wanted))
        self._cut = wanted

    def heal(self) -> None:
        self.cut(())

    def isolate(self, *names: str) -> None:
        """Partition each of these members from all others, and from each other."""
        self.cut(way for way in self.ways if set(way) & set(names))

    def deafen(self, name: str) -> None:
        """Drop all traffic to `name`."""
        self.cut(way for way in self.ways if way[1] == name)

    def mute(self, name: str) -> None:
        """Drop all traffic from `name`."""
        self.cut(way for way in self.ways if way[0] == name)

    def keep(self, *pairs: str) -> None:
        """Keep only the links between these pairs, such as "ab"."""
        kept = {frozenset(pair) for pair in pairs}
        self.cut(way for way in self.ways if frozenset(way) not in kept)

    def split(self, *sides: Iterable[str]) -> None:
        """Partition the members into these sides."""
        self.keep(*("".join(pair) for side in sides for pair in itertools.combinations(side, 2)))

    def close(self) -> None:
        """Release the network's resources. Idempotent."""

    def _change(self, to_cut: list[Way], to_heal: list[Way]) -> None:
        raise NotImplementedError("a plain network cannot be cut")


class Plain(Network):
    """Loopback without faults."""

    def heal(self) -> None:
        """Do nothing, because this network is never cut."""


class Proxies(Network):
    """Loopback, with a proxy for each direction between two members."""

    kind = "proxies"

    def __init__(self, names: str) -> None:
        super().__init__(names)
        self._links = {way: Link(_host_and_port(self.addresses[way[1]])) for way in self.ways}
        self._proxy: Proxy | None = Proxy(list(self._links.values()))

    def peers(self, name: str) -> dict[str, str]:
        return {
            other: self.addresses[other] if other == name else self._links[name, other].address for other in self.names
        }

    def weather(self, delay: tuple[float, float] = (0.0, 0.0), rate: float = 0.0) -> None:
        """Set the delay range in seconds for each chunk, and the bandwidth in bytes per second, on all links."""
        for link in self._links.values():
            link.conditions.delay, link.conditions.rate = delay, rate
        self._changed()

    def reset(self, *ways: Way) -> None:
        """Close all connections in these directions."""
        for way in ways:
            self._links[way].conditions.reset = True
        self._changed()

    def heal(self) -> None:
        super().heal()
        self.weather()

    def close(self) -> None:
        if self._proxy is not None:
            proxy, self._proxy = self._proxy, None
            proxy.close()

    def _change(self, to_cut: list[Way], to_heal: list[Way]) -> None:
        for way in to_cut:
            self._links[way].conditions.cut = True
        for way in to_heal:
            self._links[way].conditions.cut = False
        self._changed()

    def _changed(self) -> None:
        if self._proxy is not None:
            self._proxy.changed()


class Namespaces(Network):
    """Each member is in its own network namespace, and is connected to a router in another namespace.

    A namespace lasts as long as the process that holds it. That process exits at the end of its input, so it cannot
    outlive the test. The router silently drops the packets of each direction that is cut.
    """

    kind = "namespaces"

    def __init__(self, names: str) -> None:
        super().__init__(names)
        self.addresses = {name: f"tcp://{self._host(name)}:7400" for name in names}
        self._holders: dict[str, subprocess.Popen[bytes]] = {}
        try:
            for holder in ("router", *names):
                self._hold(holder)
            self._wire()
        except BaseException:
            self.close()
            raise

    def prefix(self, name: str) -> list[str]:
        return ["nsenter", f"--net=/proc/{self._holders[name].pid}/ns/net"]

    def slow_down(self, rate: str) -> None:
        """Limit the bandwidth to each member to `rate`, such as "1mbit". Excess packets are dropped."""
        for name in self.names:
            discipline = f"qdisc replace dev to-{name} root tbf rate {rate} burst 16kb latency 100ms"
            self._run("router", ["tc", *discipline.split()])

    def reset(self, *ways: Way) -> int:
        """Abort all TCP connections in these directions, at the sender's end.

        Returns the number of bytes that the senders had written and the receivers had not acknowledged. If the links
        were cut before, these bytes are lost. Returns 0 on a kernel without CONFIG_INET_DIAG_DESTROY.
        """
        unacknowledged = 0
        for sender, receiver in ways:
            command = f"ss --kill --tcp --numeric --no-header state established dst {self._host(receiver)}"
            # One line for each aborted connection: Recv-Q, Send-Q, local address, peer address.
            unacknowledged += sum(int(line.split()[1]) for line in self._run(sender, command.split()).splitlines())
        return unacknowledged

    def dropped(self) -> int:
        """Return the number of packets that the router has received and not forwarded."""
        names, values = Path(f"/proc/{self._holders['router'].pid}/net/snmp").read_text().splitlines()[:2]
        counters = dict(zip(names.split(), values.split(), strict=True))
        return int(counters["InReceives"]) - int(counters["ForwDatagrams"])

    def heal(self) -> None:
        super().heal()
        for name in self.names:
            # This fails if `slow_down` was not called.
            self._run("router", ["tc", "qdisc", "del", "dev", f"to-{name}", "root"], check=False)

    def close(self) -> None:
        holders, self._holders = self._holders, {}
        for holder in holders.values():
            assert holder.stdin is not None
            assert holder.stdout is not None
            holder.stdin.close()
            holder.stdout.close()
            holder.wait()

    def _host(self, name: str, side: int = 2) -> str:
        return f"10.77.{self.names.index(name) + 1}.{side}"

    def _hold(self, name: str) -> None:
        holder = subprocess.Popen(
            ["unshare", "--net", "sh", "-c", "echo up && exec cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        self._holders[name] = holder
        assert holder.stdout is not None
        if holder.stdout.readline() != b"up\n":
            raise PermissionError("network namespaces are not allowed here")

    def _wire(self) -> None:
        router = []
        for name in self.names:
            there = self._holders[name].pid
            router.append(f"link add to-{name} type veth peer name wire netns {there}")
            router.append(f"address add {self._host(name, 1)}/24 dev to-{name}")
            router.append(f"link set dev to-{name} up")
        self._batch("router", router)
        self._run("router", ["sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"])
        for name in self.names:
            up = [f"address add {self._host(name)}/24 dev wire", "link set dev wire up", "link set dev lo up"]
            self._batch(name, [*up, f"route add default via {self._host(name, 1)}"])

    def _change(self, to_cut: list[Way], to_heal: list[Way]) -> None:
        self._batch(
            "router",
            [f"rule add {self._rule(way)}" for way in to_cut] + [f"rule del {self._rule(way)}" for way in to_heal],
        )

    def _rule(self, way: Way) -> str:
        sender, receiver = way
        return f"pref {100 + self.ways.index(way)} iif to-{sender} to {self._host(receiver)} blackhole"

    def _batch(self, where: str, lines: list[str]) -> None:
        if lines:
            self._run(where, ["ip", "-batch", "-"], "\n".join(lines) + "\n")

    def _run(self, where: str, command: list[str], text: str = "", check: bool = True) -> str:
        entered = ["nsenter", f"--net=/proc/{self._holders[where].pid}/ns/net", *command]
        done = subprocess.run(entered, input=text, capture_output=True, text=True, check=False)
        if check and done.returncode != 0:
            raise PermissionError(f"{' '.join(command)} in {where}: {done.stderr.strip()}")
        return done.stdout


def why_not_installed(*programs: str) -> str:
    """Return a reason to skip that names the missing programs, or "" if all are installed."""
    missing = [program for program in programs if shutil.which(program) is None]
    return f"not installed: {', '.join(missing)}" if missing else ""


def why_no_namespaces() -> str:
    """Return the reason to skip a test that needs network namespaces, or "" if they work.

    A missing program can be installed, so that reason does not start with "platform: ". See `support.skips`.
    """
    if namespaces_allowed():
        return ""
    missing = why_not_installed(*_TOOLS) if os.geteuid() == 0 else ""
    return missing or "platform: network namespaces need root on Linux, and are not permitted here"


def namespaces_allowed() -> bool:
    """Return whether this machine can create, connect and partition network namespaces."""
    if os.environ.get("COORD_FAULTS_NETWORK") == "proxies":
        return False
    if os.geteuid() != 0 or why_not_installed(*_TOOLS):
        return False
    try:
        network = Namespaces("ab")
    except OSError, PermissionError:
        return False
    try:
        network.isolate("a")
        network.cut(())
    except PermissionError:
        return False
    finally:
        network.close()
    return True


def _host_and_port(address: str) -> tuple[str, int]:
    host, _, port = address.removeprefix("tcp://").rpartition(":")
    return host, int(port)
