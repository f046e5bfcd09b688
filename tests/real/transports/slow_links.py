"""Network namespaces whose links can be given a bandwidth limit, a delay and packet loss."""

import json

from real.transports import delay_line
from support.harness import Harness
from support.namespaces import Namespaces


class SlowLinks(Namespaces):
    def __init__(self, harness: Harness, names: str) -> None:
        super().__init__(names)
        harness.callback(self.close)
        self._router = harness.host("router")
        for name in self.names:
            self._batch(name, [f"route change default via {self._host(name, 1)} congctl cubic"])

    def limit(self, names: str, megabits: float, queue_ms: int = 100) -> None:
        rule = f"root tbf rate {megabits}mbit burst 32k latency {queue_ms}ms"
        for name in names:
            self._run("router", f"tc qdisc replace dev to-{name} {rule}".split())
            self._run(name, f"tc qdisc replace dev wire {rule}".split())

    def delay(self, round_trip: float, loss: float = 0.0) -> None:
        """Add a delay and packet loss between all hosts. Call this at most once."""
        program = self._router.start(delay_line.__file__, round_trip / 2, loss, prefix=self.prefix("router"))
        assert program.read() == "up"
        self._run("router", ["sh", "-c", "echo 0 | tee /proc/sys/net/ipv4/conf/*/rp_filter"])
        device = delay_line.DEVICE
        lines = [f"link set dev {device} up txqueuelen 10000", f"route add default dev {device} table 7"]
        self._batch("router", lines + [f"rule add pref 500 iif to-{name} table 7" for name in self.names])

    def traffic(self, name: str) -> tuple[int, int]:
        """Return the bytes that the host has sent and received."""
        counters = json.loads(self._run(name, ["ip", "-s", "-j", "link", "show", "wire"]))[0]["stats64"]
        return counters["tx"]["bytes"], counters["rx"]["bytes"]
