"""DNS seeds: the resolver's thread, the default name and addresses, and clients and commands that use a DNS name."""

import json
import math
import os
import signal
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import coord
from coord._backends import discovery, dns_seeds
from coord._backends.discovery import NAME_FILE, locate, with_name
from coord._backends.dns_seeds import DnsResolver, DnsSeeds, look_up_seeds
from coord._backends.member_config import MemberConfig
from coord._concurrency.dns import DnsAnswer
from coord._consensus.security.keys import generate
from coord._consensus.storage.directory import open_directory
from coord._logs import logs
from coord.cli.diagnostics.checks import ERROR, PASSED, WARNING, MemberSetup, check_file_system
from coord.cli.diagnostics.dns_check import check_dns
from support.command_line import STEADY, Process, run
from support.ports import free_port
from support.waiting import MAX_WAIT, until

SEEDS = DnsSeeds("orders.test", 7400)
CONFIG = MemberConfig(seeds=str(SEEDS), voters=3)
FAST = coord.Options(heartbeat=0.05)


class NameServer:
    """Replaces `socket.getaddrinfo` for the name of `SEEDS`."""

    def __init__(self) -> None:
        self.hosts: list[str] = []
        self.lookups = 0
        self.responds = threading.Event()
        self.responds.set()
        self._real = socket.getaddrinfo

    def __call__(self, host: str, port: int, family: int = 0, *more: Any, **named: Any) -> Any:
        if host != SEEDS.host:
            return self._real(host, port, family, *more, **named)
        self.lookups += 1
        self.responds.wait(MAX_WAIT)
        if not self.hosts:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET6 if ":" in ip else socket.AF_INET, 1, 6, "", (ip, port)) for ip in self.hosts]


@pytest.fixture
def dns(monkeypatch: pytest.MonkeyPatch) -> NameServer:
    server = NameServer()
    monkeypatch.setattr(socket, "getaddrinfo", server)
    return server


def start(directory: Path, host: str, port: int, **more: Any) -> coord.Client:
    addresses = {"seeds": f"dns+tcp://{SEEDS.host}:{port}", "bind": f"tcp://{host}:{port}"}
    return coord.open(
        data_dir=directory, voters=3, expect=1, options=FAST, registry=None, timeout=MAX_WAIT, **addresses, **more
    )


def has_ipv6() -> bool:
    try:
        with socket.socket(socket.AF_INET6) as probe:
            probe.bind(("::1", 0))
    except OSError:
        return False
    return True


def test_an_answer_has_one_address_family_and_no_duplicates(dns: NameServer) -> None:
    dns.hosts = ["fd00:0::1", "127.0.0.10", "127.0.0.2", "127.0.0.2"]
    assert look_up_seeds(SEEDS).addresses == ("tcp://127.0.0.2:7400", "tcp://127.0.0.10:7400")
    assert look_up_seeds(SEEDS, socket.AF_INET6).addresses == ("tcp://[fd00::1]:7400",)
    dns.hosts = ["fd00::1"]
    assert look_up_seeds(SEEDS).addresses == ("tcp://[fd00::1]:7400",)
    assert look_up_seeds(SEEDS, socket.AF_INET)[:2] == ((), "the DNS name orders.test has no IPv4 address")


def test_an_oversized_answer_is_an_error_rather_than_truncated(dns: NameServer) -> None:
    dns.hosts = [f"127.0.{number >> 8}.{number & 255}" for number in range(dns_seeds.ADDRESSES_MAX + 1)]
    answer = look_up_seeds(SEEDS)
    assert not answer.addresses and "more than" in answer.error


@pytest.mark.parametrize(("urgent", "lookups"), [(False, 6), (True, 60)])
@pytest.mark.parametrize("hosts", [[], ["127.0.0.1"]])
def test_lookups_per_minute(
    dns: NameServer, monkeypatch: pytest.MonkeyPatch, urgent: bool, lookups: int, hosts: list[str]
) -> None:
    dns.hosts, now, resolver = hosts, 0.0, DnsResolver(SEEDS)
    monkeypatch.setattr(dns_seeds, "clock", lambda: now)
    for step in range(240):
        now = step / 4
        resolver(urgent)
        if resolver._lookup is not None:
            resolver._lookup.wait(MAX_WAIT)
    assert dns.lookups == lookups


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_hanging_lookup_blocks_neither_the_caller_nor_a_forked_child(dns: NameServer) -> None:
    dns.hosts, resolver = ["127.0.0.1"], DnsResolver(SEEDS)
    dns.responds.clear()
    assert {resolver(True) for _ in range(100)} == {DnsAnswer()}
    if not (child := os.fork()):
        status = 1
        try:
            dns.responds = threading.Event()
            dns.responds.set()
            status = int(not resolver.wait(MAX_WAIT).addresses)
        finally:
            os._exit(status)
    assert os.waitpid(child, 0)[1] == 0
    assert dns.lookups <= 1
    dns.responds.set()
    assert resolver.wait(MAX_WAIT).addresses == ("tcp://127.0.0.1:7400",)


def test_the_recovery_is_logged_at_the_level_of_the_failure(
    dns: NameServer, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(dns_seeds, "URGENT_SECONDS", 0.0)
    monkeypatch.setattr(logs, "REPEATS_MAX", math.inf)  # other tests log the same message
    resolver = DnsResolver(SEEDS)
    assert resolver.wait(MAX_WAIT).error
    dns.hosts = ["127.0.0.1"]
    assert resolver.wait(MAX_WAIT).addresses
    logs.flush(MAX_WAIT)
    assert {one.levelname for one in caplog.records if "resolves again" in one.getMessage()} == {"WARNING"}


def test_a_thread_that_cannot_start_is_a_failed_lookup(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    answer = DnsResolver(SEEDS).wait(MAX_WAIT)
    assert "can't start new thread" in answer.error and answer.resolved_at > -math.inf


@pytest.mark.parametrize(
    ("hosts", "arguments", "bind", "advertise"),
    [
        (["127.0.0.1", "127.0.0.2"], {}, "0.0.0.0", "127.0.0.1"),
        pytest.param(["127.0.0.2"], {}, "0.0.0.0", "127.0.0.2", id="secondary address"),
        (["::1", "127.0.0.1"], {"bind": "tcp://*:7400"}, "*", "127.0.0.1"),
        pytest.param(
            ["::1"], {}, "[::]", "[::1]", marks=pytest.mark.skipif(not has_ipv6(), reason="platform: no IPv6")
        ),
        ([], {"bind": "tcp://127.0.0.5:7400"}, "127.0.0.5", "127.0.0.5"),
        ([], {"advertise": "tcp://[FD00:0::5]:7400"}, "[::]", "[fd00::5]"),
    ],
)
def test_default_addresses(
    dns: NameServer, monkeypatch: pytest.MonkeyPatch, hosts: list[str], arguments: Any, bind: str, advertise: str
) -> None:
    dns.hosts = hosts
    monkeypatch.setattr(discovery, "interface_addresses", list)
    config, resolver = locate(replace(CONFIG, **arguments), MAX_WAIT)
    assert (config.bind, config.advertise) == (f"tcp://{bind}:7400", f"tcp://{advertise}:7400")
    assert resolver.family == (socket.AF_INET6 if ":" in advertise else socket.AF_INET)


def test_a_machine_that_is_not_listed_yet_uses_its_route_to_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    routes = {"10.0.0.2": "10.0.0.9"}
    monkeypatch.setattr(discovery, "_source_for", lambda to, bound=False: None if bound else routes.get(to.host))
    assert discovery.local_address(["tcp://10.0.0.1:7400", "tcp://10.0.0.2:7400"]) == "10.0.0.9"
    assert discovery.local_address(["tcp://10.0.0.1:7400"]) is None


def test_without_a_dns_answer_an_interface_is_chosen_only_if_it_is_the_only_one(
    dns: NameServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(discovery, "interface_addresses", lambda: ["10.0.0.5"])
    assert locate(CONFIG, MAX_WAIT)[0].advertise == "tcp://10.0.0.5:7400"
    monkeypatch.setattr(discovery, "interface_addresses", lambda: ["10.0.0.5", "172.17.0.1"])
    with pytest.raises(coord.Unavailable, match=r"orders\.test.*Check the DNS name, or pass advertise="):
        locate(CONFIG, 0.2)


def test_interface_addresses_belong_to_this_machine() -> None:
    found = discovery.interface_addresses()
    assert not {"127.0.0.1", "::1"} & {*found}
    for host in found:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind((host, 0))


def test_workers_that_start_together_get_one_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    barrier, generate_name = threading.Barrier(4, timeout=MAX_WAIT), discovery.generate_name

    def generate_together() -> str:
        barrier.wait()  # every worker has found that there is no name yet
        return generate_name()

    monkeypatch.setattr(discovery, "generate_name", generate_together)
    config = replace(CONFIG, data_dir=tmp_path)
    with ThreadPoolExecutor(4) as pool:
        (name,) = {named.name for named in pool.map(with_name, [config] * 4)}
    assert with_name(config).name == name
    assert os.listdir(tmp_path) == [NAME_FILE]
    open_directory(str(tmp_path), group="coord", name=name, fingerprint=1, mint=lambda: 1).close()


def test_an_existing_member_keeps_its_name(tmp_path: Path) -> None:
    open_directory(str(tmp_path), group="coord", name="a", fingerprint=1, mint=lambda: 1).close()
    assert with_name(replace(CONFIG, data_dir=tmp_path)).name == "a"


def test_a_damaged_name_file_is_reported(tmp_path: Path) -> None:
    (tmp_path / NAME_FILE).write_bytes(b"\xff \n")
    with pytest.raises(coord.ConfigurationError, match="Delete the file"):
        with_name(replace(CONFIG, data_dir=tmp_path))


def test_a_client_reports_a_name_that_does_not_resolve(dns: NameServer) -> None:
    deadline, message = time.monotonic() + MAX_WAIT, ""
    while "the DNS name orders.test does not resolve" not in message:
        assert time.monotonic() < deadline, message
        with pytest.raises(coord.Unavailable) as caught:
            coord.connect(str(SEEDS), timeout=0.5)
        message = str(caught.value)


def test_a_member_waits_for_a_name_that_does_not_resolve_and_reports_it(dns: NameServer, tmp_path: Path) -> None:
    def error_of_a_write() -> str:
        with pytest.raises(coord.Unavailable) as caught:
            here.config.put("k", "v", timeout=0.2)
        return str(caught.value)

    reason = "the DNS name orders.test does not resolve"
    with start(tmp_path, "127.0.0.1", free_port()) as here:
        until(lambda: reason in (here.health().why_not_ready() or ""), "the reason in the readiness check")
        until(lambda: reason in error_of_a_write(), "the reason in the error")
        dns.hosts = ["127.0.0.1"]
        here.config.put("k", "v", timeout=MAX_WAIT)


def test_a_restricted_client_follows_members_that_share_a_key(dns: NameServer, tmp_path: Path) -> None:
    secrets = {"member": "5e" * 32, "client": "c1" * 32}
    public = {role: coord.Keys(secret).public.hex() for role, secret in secrets.items()}
    allowed = {"members": {"*": public["member"]}, "clients": {"*": f"{public['client']} write=app/"}}
    member_keys, client_keys = (coord.Keys(secret, **allowed) for secret in secrets.values())
    dns.hosts, port = ["127.0.0.1"], free_port()
    with (
        start(tmp_path / "old", "127.0.0.1", port, keys=member_keys) as old,
        coord.connect(f"dns+tcp://{SEEDS.host}:{port}", keys=client_keys, timeout=MAX_WAIT) as client,
    ):
        client.config.put("app/k", "v", timeout=MAX_WAIT)
        dns.hosts = ["127.0.0.1", "127.0.0.2"]
        with start(tmp_path / "new", "127.0.0.2", port, keys=member_keys) as new:
            until(lambda: not new.health().why_not_ready(), "the new member")
            old.stop(MAX_WAIT)
            dns.hosts = ["127.0.0.2"]
            assert client.config.get("app/k", linearizable=True, timeout=MAX_WAIT) == "v"
            assert client.home == (tmp_path / "new" / NAME_FILE).read_text().strip()
            with pytest.raises(coord.AuthenticationError):
                client.config.put("other", "v", timeout=MAX_WAIT)


def test_coord_node_keeps_its_generated_name_and_its_data(tmp_path: Path) -> None:
    port, key, directory = free_port(), str(tmp_path / "key"), str(tmp_path / "state")
    generate(key)
    seeds, names = f"dns+tcp://localhost:{port}", []
    flags = ("-d", directory, "--seeds", seeds, "--bind", f"tcp://127.0.0.1:{port}", "--key", key, "--expect", "1")
    for command, ending in ((("put", "k", "v"), signal.SIGKILL), (("get", "k", "--linearizable"), signal.SIGTERM)):
        node = Process("node", *flags, COORD_VOTERS="3", COORD_OPTIONS=STEADY)
        try:
            names.append(node.wait_for(" runs: group coord, up to 3 voters").split()[0])
            until(lambda: run("leader", "-d", directory).returncode == 0, "a leader")
            done = run(*command, "--endpoints", seeds, "--key", key, "--timeout", str(MAX_WAIT))
            assert done.returncode == 0, done.stderr
        finally:
            code = node.end(ending)
    assert code == 0, node.errors
    assert done.stdout == "v\n"
    assert names == [Path(directory, NAME_FILE).read_text().strip()] * 2


def test_a_client_and_a_command_find_a_member_that_only_dns_knows(dns: NameServer, tmp_path: Path) -> None:
    port = free_port()
    name = f"dns+tcp://{SEEDS.host}:{port}"

    def member(host: str) -> coord.Node:
        dns.hosts = [host]
        return coord.Node("a", bind=f"tcp://{host}:{port}", data_dir=tmp_path, registry=None)

    with member("127.0.0.1") as first, coord.connect(name, timeout=MAX_WAIT) as client:
        client.config.put("k", "v", timeout=MAX_WAIT)
        first.stop()
        with member("127.0.0.2"):
            assert client.config.get("k", linearizable=True, timeout=MAX_WAIT) == "v"
            assert run("get", "k", "--endpoints", name).stdout == "v\n"


@pytest.mark.parametrize(
    ("hosts", "running", "mark", "text"),
    [
        ("123", {}, PASSED, "has 3 addresses"),
        ("", {}, ERROR, "does not resolve"),
        ("234", {}, WARNING, "This machine (127.0.0.1) is not listed"),
        ("12", {}, WARNING, "expect=3"),
        ("12", {"b": "tcp://127.0.0.2:7400"}, PASSED, "has 2 addresses"),
        ("123", {"d": "tcp://127.0.0.4:7400"}, ERROR, "running members are not listed: d at"),
    ],
)
def test_the_doctors_dns_check(dns: NameServer, hosts: str, running: dict[str, str], mark: str, text: str) -> None:
    dns.hosts = [f"127.0.0.{number}" for number in hosts]
    place = MemberSetup("state", dns=SEEDS, expect=3, peers=running, advertise="tcp://127.0.0.1:7400")
    finding = check_dns(place, running, MAX_WAIT)
    assert finding.mark == mark and text in finding.found + finding.why
    assert bool(finding.fix) == (mark != PASSED)


@pytest.mark.parametrize(("kind", "mark"), [("overlay", PASSED), ("tmpfs", PASSED), ("nfs", ERROR)])
def test_the_doctor_accepts_a_disposable_directory(kind: str, mark: str) -> None:
    assert check_file_system(MemberSetup("/", wanted_voters=3), [f"1 1 0:1 / / rw - {kind} none rw"]).mark == mark


def test_the_doctor_before_and_after_the_start(dns: NameServer, tmp_path: Path) -> None:
    def marks(*flags: str) -> dict[str, str]:
        done = run("doctor", "-o", "json", "--seconds", "0.1", "-d", str(tmp_path / "state"), *flags)
        return {finding["check"]: finding["mark"] for finding in json.loads(done.stdout)["findings"]}

    dns.hosts, port = ["127.0.0.1"], free_port()
    seeds, bind = f"dns+tcp://{SEEDS.host}:{port}", f"tcp://127.0.0.1:{port}"
    assert marks("--seeds", seeds, "--bind", bind, "--voters", "4")["settings"] == ERROR
    found = marks("--seeds", seeds, "--bind", bind, "--voters", "3")
    assert [found[check] for check in ("settings", "port", "keys", "dns")] == [PASSED, PASSED, PASSED, WARNING]
    assert not os.listdir(tmp_path)
    with start(tmp_path / "state", "127.0.0.1", port) as here:
        here.config.put("k", "v", timeout=MAX_WAIT)
        found = marks()
        assert [found[check] for check in ("directory", "dns", "voters")] == [PASSED, PASSED, WARNING]
        dns.hosts = []
        assert marks()["dns"] == ERROR
