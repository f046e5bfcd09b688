"""`/elected/NAME` selects the host of an election's leader, on every backend."""

import asyncio
import signal
from contextlib import closing
from urllib.parse import quote

import pytest

import coord
from coord.metrics import http
from real.health.hosts import Processes, get
from support.databases import Postgres
from support.etcd_servers import Etcd
from support.ports import free_port
from support.postgres_fixtures import postgres_template  # noqa: F401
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


@pytest.fixture
def processes():
    with Processes() as processes:
        yield processes


def check(host):
    return get(host["COORD_METRICS"], f"elected/{quote(ELECTION)}")


def deploy(backend, processes, request):
    """Return the variables of two hosts, and the proxies that carry all traffic of the first host."""
    proxies = []

    def proxied(port):
        proxies.append(processes.enter_context(closing(TcpProxy(port))))
        return proxies[-1].port

    if backend == "members":
        ports = {name: free_port() for name in "ab"}
        peers = ",".join(f"{name}=tcp://127.0.0.1:{proxied(port)}" for name, port in ports.items())
        hosts = [
            {
                "COORD_NAME": name,
                "COORD_PEERS": peers,
                "COORD_BIND": f"tcp://127.0.0.1:{port}",
                "COORD_DATA_DIR": str(processes.directory / name),
            }
            for name, port in ports.items()
        ]
    else:
        if backend == "etcd":
            port = int(processes.enter_context(Etcd()).servers[0].address.rpartition(":")[2])
            url = "etcd://127.0.0.1:{}"
        else:
            port = processes.enter_context(Postgres(template=request.getfixturevalue("postgres_template"))).port
            url = "postgresql://app@127.0.0.1:{}/one"
        # The names are equal, as when the application's code sets them.
        hosts = [{"COORD_NAME": "web", "COORD_ENDPOINTS": url.format(one)} for one in (proxied(port), port)]
    for number, host in enumerate(hosts):
        temporary = processes.directory / str(number)
        temporary.mkdir()
        host.update(COORD_METRICS=str(free_port()), TMPDIR=str(temporary))
    return hosts, proxies


@pytest.mark.parametrize("backend", ["members", "postgresql", "etcd"])
def test_only_the_host_of_a_confirmed_leader_passes(backend, processes, request):
    (first, second), proxies = deploy(backend, processes, request)
    # These processes take the ports, so the leaders are always other processes.
    for host in first, second:
        processes.start("-c", IDLE, **host)
    until(lambda: check(first) == check(second) == (503, f"election {ELECTION!r} has no leader\n"))

    command = processes.start(*COMMAND, **second)
    until(lambda: check(second) == (200, "ok\n"), "the command leads")
    processes.start("-c", HOOK, **first)
    until(lambda: "is not running on this host" in check(first)[1])

    command.send_signal(signal.SIGTERM)
    until(lambda: check(first) == (200, "ok\n"), "the hook leads")
    assert check(second)[0] == 503

    for proxy in proxies:
        proxy.close()
    assert check(first)[0] == 503


def test_a_killed_command_fails_the_check_while_it_still_has_the_lock(processes):
    host = {"COORD_DATA_DIR": str(processes.directory / "data"), "COORD_METRICS": str(free_port())}
    with coord.open(data_dir=host["COORD_DATA_DIR"], metrics=host["COORD_METRICS"], registry=None):
        command = processes.start(*COMMAND, **host)
        until(lambda: check(host)[0] == 200)
        command.send_signal(signal.SIGKILL)
        command.wait()
        assert check(host)[0] == 503


def test_clients_with_different_ports_are_different_hosts():
    address = f"tcp://127.0.0.1:{free_port()}"
    ports = [free_port() for _ in range(2)]
    with (
        coord.Node("a", bind=address, peers={"a": address}, metrics=ports[0], registry=None),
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
