"""`/elected/NAME` selects the host of an election's leader, on every backend."""

import asyncio
import signal
from contextlib import closing
from urllib.parse import quote, urlsplit

import pytest

import coord
from coord.metrics import http
from real.health.hosts import get
from support.ports import free_port
from support.slow import slow
from support.tcp_proxy import TcpProxy
from support.waiting import MAX_WAIT, until

ELECTION = "alerts/zürich"
IDLE = "import coord; coord.from_env().wait()"
HOOK = f"""
import coord
here = coord.from_env(stop_on_sigterm=True)
election = here.election({ELECTION!a})
election.on_elected(lambda leadership: leadership.stopping.wait())
election.volunteer()
here.wait()
"""
COMMAND = "-m", "coord", "run-if-leader", "--election", ELECTION, "--", "sleep", "600"


def check(host):
    return get(host.variables["COORD_METRICS"], f"elected/{quote(ELECTION)}")


def deploy(harness, backend):
    """Return two hosts, and the proxies that carry all traffic of the first host."""
    proxies = []

    def proxied(address):
        port = urlsplit(address).port
        proxies.append(harness.enter_context(closing(TcpProxy(port))))
        return address.replace(f":{port}", f":{proxies[-1].port}")

    if backend == "members":
        addresses = {name: f"tcp://127.0.0.1:{free_port()}" for name in "ab"}
        peers = ",".join(f"{name}={proxied(address)}" for name, address in addresses.items())
        hosts = [harness.host(name, COORD_NAME=name, COORD_PEERS=peers, COORD_BIND=addresses[name]) for name in "ab"]
        for host in hosts:
            host.variables["COORD_DATA_DIR"] = host.data_dir
    else:
        # The names are equal, as when the application's code sets them.
        hosts = harness.deploy(backend, clients=2, COORD_NAME="web")
        hosts[0].variables["COORD_ENDPOINTS"] = proxied(hosts[0].variables["COORD_ENDPOINTS"])
    for host in hosts:
        host.variables["COORD_METRICS"] = free_port()
    return hosts, proxies


@pytest.mark.parametrize("backend", ["members", "postgresql", *slow("etcd")])
def test_only_the_host_of_a_confirmed_leader_passes(harness, backend):
    (first, second), proxies = deploy(harness, backend)
    # These processes take the ports, so the leaders are always other processes.
    for host in first, second:
        host.start("-c", IDLE, forked=True)
    until(lambda: check(first) == check(second) == (503, f"election {ELECTION!r} has no leader\n"))

    command = second.start(*COMMAND, forked=True)
    until(lambda: check(second) == (200, "ok\n"), "the command leads")
    first.start("-c", HOOK, forked=True)
    until(lambda: "is not running on this machine" in check(first)[1])

    command.send_signal(signal.SIGTERM)
    until(lambda: check(first) == (200, "ok\n"), "the hook leads")
    assert check(second)[0] == 503

    for proxy in proxies:
        proxy.close()
    assert check(first)[0] == 503


def test_a_killed_command_fails_the_check_while_it_still_has_the_lock(harness):
    port = str(free_port())
    (host,) = harness.deploy("one_machine", COORD_METRICS=port)
    with coord.open(data_dir=host.data_dir, metrics=port, registry=None):
        command = host.start(*COMMAND, forked=True)
        until(lambda: check(host)[0] == 200)
        command.send_signal(signal.SIGKILL)
        command.wait(None)
        assert check(host)[0] == 503


def test_clients_with_different_ports_are_different_hosts():
    address = f"tcp://127.0.0.1:{free_port()}"
    ports = [free_port() for _ in range(2)]
    with (
        coord.Node("a", bind=address, peers={"a": address}, data_dir=None, metrics=ports[0], registry=None),
        coord.connect(address, metrics=ports[1]) as with_port,
        coord.connect(address) as without_port,
        with_port.election("own").lead(MAX_WAIT),
        without_port.election("shared").lead(MAX_WAIT),
    ):
        until(lambda: [get(port, "elected/shared")[0] for port in ports] == [200, 200])
        until(lambda: get(ports[1], "elected/own")[0] == 200)
        until(lambda: asgi_status(without_port, "/elected/own") == 200)
        assert get(ports[0], "elected/own")[0] == 503


def asgi_status(coordinator, path):
    sent = []

    async def send(message):
        sent.append(message)

    asyncio.run(http.asgi(coordinator)({"type": "http", "method": "GET", "path": path, "headers": []}, None, send))
    return sent[0]["status"]


def test_a_mounted_check_decodes_names_and_rejects_invalid_ones():
    node = coord.Node(registry=None)
    assert asgi_status(node, f"/elected/{ELECTION}") == 503
    with node, node.election(ELECTION).lead(MAX_WAIT):
        until(lambda: asgi_status(node, f"/elected/{ELECTION}") == 200)
        for name in "", "other", "\0", "x" * 5000:
            assert asgi_status(node, f"/elected/{name}") == 503
