"""Members and clients follow a host name that has led them to the wrong process, once its record is corrected."""

import socket
import sys
from collections import Counter
from contextlib import ExitStack, suppress
from dataclasses import replace

import pytest

import coord
from coord.transports.link import Link
from support.node_group import QUICK, PartitionableNode
from support.ports import free_port
from support.waiting import MAX_WAIT, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs several loopback addresses")

HOSTS = {"a": "127.0.0.1", "b": "127.0.0.2", "c": "127.0.0.3"}
OPTIONS = replace(QUICK, session_ttl=60.0)


class Site:
    """Hosts that listen on the same port, and a name server for `NAME.test`."""

    def __init__(self, monkeypatch, stack):
        self.records = dict(HOSTS)
        self.lookups = Counter()
        #: The host name and the address of each connection that was established.
        self.connections = []
        self.port = free_port()
        self.peers = {name: f"tcp://{name}.test:{self.port}" for name in HOSTS}
        self.stack = stack
        resolve, connected = socket.getaddrinfo, Link._connected

        def getaddrinfo(host, *arguments, **options):
            if str(host).endswith(".test"):
                self.lookups[host] += 1
                host = self.records[host.removesuffix(".test")]
            return resolve(host, *arguments, **options)

        def record(link):
            connected(link)
            self.connections.append((link.address.host, link.reached.sockaddr[0]))

        monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
        monkeypatch.setattr(Link, "_connected", record)

    def start(self, name, kind=coord.Node, **settings):
        settings = {"peers": self.peers, "insecure": "keys" not in settings} | settings
        bind = f"tcp://{HOSTS[name]}:{self.port}"
        node = kind(name, bind=bind, data_dir=None, options=OPTIONS, registry=None, **settings)
        self.stack.callback(node.stop, 0.0)
        node.start()
        return node

    def await_wrong_connections(self, count):
        until(lambda: self.connections.count(("c.test", HOSTS["b"])) >= count, "connections to the wrong member")


@pytest.fixture
def site(monkeypatch):
    with ExitStack() as stack:
        yield Site(monkeypatch, stack)


@pytest.mark.parametrize("has_keys", [False, True])
def test_a_member_whose_name_led_to_another_member_joins(site, has_keys):
    settings = {"keys": coord.Keys("0123456789abcdef" * 4)} if has_keys else {}
    site.records["c"] = HOSTS["b"]
    nodes = [site.start(name, **settings) for name in "ab"]
    site.await_wrong_connections(2)
    site.records["c"] = HOSTS["c"]
    nodes.append(site.start("c", **settings))
    nodes[2].config.put("key", "value")
    # The follower must reconnect too, although it has no Raft messages for the other follower.
    until(lambda: site.connections.count(("c.test", HOSTS["c"])) >= 2, "connections to the right member")


def test_seeds_whose_name_led_to_another_member_bootstrap(site):
    site.records["c"] = HOSTS["b"]

    def start(name):
        return site.start(name, peers=None, seeds=list(site.peers.values()), advertise=site.peers[name])

    for name in "ab":
        start(name)
    site.await_wrong_connections(2)
    site.records["c"] = HOSTS["c"]
    assert start("c").config.put("key", "value")


def test_a_silent_member_whose_address_is_listed_is_not_redialled(site, monkeypatch):
    nodes = [site.start(name, PartitionableNode) for name in HOSTS]
    nodes[2].config.put("key", "value")
    until(lambda: len(site.connections) >= 6, "all connections")
    cut, close = [], Link._close_sockets

    def record(link):
        if link.up:
            cut.append(link.peer)
        close(link)

    monkeypatch.setattr(Link, "_close_sockets", record)
    before = site.lookups["c.test"]
    nodes[2].network.deaf = True
    until(lambda: site.lookups["c.test"] >= before + 3, "repeated lookups")
    assert not cut


def test_a_client_leaves_a_partitioned_member_for_the_new_address_of_its_name(site):
    nodes = [site.start(name, PartitionableNode) for name in HOSTS]
    nodes[0].config.put("key", "value")
    site.records["service"] = HOSTS["a"]
    address = f"tcp://service.test:{site.port}"
    client = site.stack.enter_context(coord.connect(address, options=QUICK, timeout=MAX_WAIT))
    connection = client._caller.running_loop().engine.connection
    # The client knows no other address, and its member answers pings but cannot reach the group.
    connection.selector.learn = lambda members, leader: None
    connection.selector._members = {}
    nodes[0].network.mute = True
    site.records["service"] = HOSTS["b"]
    until(lambda: connection.member_name == "b", "the new member")


def test_a_request_for_one_member_follows_its_corrected_name(site):
    nodes = [site.start(name) for name in HOSTS]
    nodes[2].config.put("key", "value")
    until(lambda: len(site.connections) >= 6, "all connections")
    site.records["c"] = HOSTS["b"]
    client = site.stack.enter_context(coord.connect(site.peers["c"], timeout=MAX_WAIT))
    loop = client._caller.running_loop()
    connection = loop.engine.connection
    assert connection.member_name == "b"
    site.records["c"] = HOSTS["c"]
    until(lambda: loop.call(lambda: connection.go_to("c"), MAX_WAIT) or connection.member_name == "c", interval=0.1)


def test_the_lock_probe_follows_a_corrected_name(site):
    site.start("b", PartitionableNode, peers={"b": site.peers["b"]}).network.deaf = True
    hold = site.start("c", peers={"c": site.peers["c"]}).lock("the-lock").acquire()
    probe = site.stack.enter_context(coord.Node(registry=None)).health()._probe

    def holders():
        with suppress(coord.Unavailable):
            return probe.holders([site.peers["c"]], 0, "the-lock", 0.3)

    site.records["c"] = HOSTS["b"]
    until(lambda: holders() or ("c.test", HOSTS["b"]) in site.connections, "a connection to the wrong member")
    site.records["c"] = HOSTS["c"]
    assert [holder.token for holder in until(holders, "an answer")] == [hold.token]
