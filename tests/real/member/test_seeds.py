"""Bootstrapping and joining through seeds, `leave_on_stop` and long names, for each way to run a member."""

import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import coord
from coord.transports.curve import new_secret, public_of
from support.command_line import run
from support.ports import free_addresses
from support.waiting import MAX_WAIT, until

OPTIONS = coord.Options(heartbeat=0.05, election_timeout=(1.0, 2.0), default_timeout=MAX_WAIT)


class Hosts:
    """Five hosts, a to e. The first three are the seeds."""

    def __init__(self, directory, stack):
        self.directory, self.stack = directory, stack
        self.addresses = dict(zip("abcde", free_addresses(), strict=False))
        self.seeds = [self.addresses[place] for place in "abc"]
        self.names = {place: place for place in "abcde"}
        self.keys = {}

    def start(self, place, way="thread", **more):
        arguments = {"bind": self.addresses[place], "data_dir": f"{self.directory}/{place}", "seeds": self.seeds}
        arguments |= {"options": OPTIONS, "registry": None, "keys": self.keys.get(place), **more}
        if way == "open":
            return self.stack.enter_context(coord.open(self.names[place], timeout=MAX_WAIT, **arguments))
        return self.stack.enter_context(coord.Node(self.names[place], mode=way, **arguments).start(MAX_WAIT))

    def generate_keys(self):
        secrets = {place: new_secret() for place in self.names}
        members = {self.names[place]: public_of(secret).hex() for place, secret in secrets.items()}
        self.keys = {place: coord.Keys(secret.hex(), members=members) for place, secret in secrets.items()}

    def await_voters(self, node, places):
        wanted = {self.names[place] for place in places}
        node.config.get("k", linearizable=True)
        until(lambda: {m.name for m in node.cluster.members() if m.voter} == wanted, f"the voters are {places}")


@pytest.fixture
def hosts(directory):
    with ExitStack() as stack:
        yield Hosts(directory, stack)


@pytest.mark.parametrize(
    ("way", "keys"),
    [
        ("open", True),
        pytest.param("thread", False, marks=pytest.mark.slow),
        pytest.param("process", True, marks=pytest.mark.slow),
    ],
)
def test_the_same_call_bootstraps_joins_rejoins_and_replaces(hosts, way, keys):
    if keys:
        hosts.generate_keys()
    c, a = hosts.start("c", way), hosts.start("a")
    hosts.start("b")
    c.config["k"] = 1
    d = hosts.start("d", way, leave_on_stop=True)
    hosts.await_voters(d, "abcd")
    d.stop(MAX_WAIT)
    hosts.await_voters(a, "abc")
    hosts.start("d", way)
    hosts.await_voters(a, "abcd")
    c.stop()
    shutil.rmtree(f"{hosts.directory}/c")
    c = hosts.start("c", way)
    assert c.config.get("k", linearizable=True) == 1
    hosts.await_voters(c, "abcd")


def test_bootstrap_with_attached_clients_logs_no_unknown_peers(hosts, caplog):
    with ThreadPoolExecutor() as pool:
        for here in list(pool.map(lambda place: hosts.start(place, "open"), "abc")):
            here.config["k"] = 1
    assert not [line for line in caplog.messages if "is not in the receiver's group" in line and "~" in line]


@pytest.mark.parametrize("configured_with", ["seeds", pytest.param("peers", marks=pytest.mark.slow)])
def test_any_host_name_is_a_valid_member_name(hosts, configured_with):
    hosts.names = {place: f"1{place}.Db_x-y.".ljust(253, "n") for place in "abcd"}
    hosts.generate_keys()
    peers = {hosts.names[place]: hosts.addresses[place] for place in "abc"}
    how = {"seeds": None, "peers": peers} if configured_with == "peers" else {}
    hosts.start("a", **how), hosts.start("b", "open", **how), hosts.start("c", **how).stop()
    c, d = hosts.start("c", **how), hosts.start("d", "process")
    hosts.await_voters(d, "abcd")
    for node, other, owner in ((c, d, c.name), (d, c, d.name[:238])):
        with node.lock("job"):
            other.config.get("k", linearizable=True)
            assert [holder.owner for holder in other.lock("job").describe().holders] == [owner]
        assert node.decide("first", node.name) == c.name
    c.stop()
    shutil.rmtree(f"{hosts.directory}/c")
    hosts.await_voters(hosts.start("c"), "abcd")
    d.cluster.remove(c.name)
    hosts.await_voters(d, "abd")


def test_a_client_demotes(hosts):
    for place in "abc":
        hosts.start(place)
    d = hosts.start("d", "open")
    hosts.await_voters(d, "abcd")
    d.cluster.demote("a")
    hosts.await_voters(d, "bcd")


def test_the_error_lists_unresponsive_seeds(hosts):
    with pytest.raises(coord.Unavailable, match=f"{hosts.seeds[1]}: no answer"):
        hosts.start("a").config.put("k", 1, timeout=0.2)


def test_a_seed_recognizes_its_own_address_under_another_host_name(hosts):
    hosts.seeds = [address.replace("127.0.0.1", "localhost") for address in hosts.seeds]
    nodes = [hosts.start(place, data_dir=None) for place in "abc"]
    hosts.await_voters(nodes[0], "abc")


def test_one_seed_suffices_to_join_a_group_that_was_bootstrapped_with_peers(hosts):
    peers = {place: hosts.addresses[place] for place in "abc"}
    a, _, _ = (hosts.start(place, seeds=None, peers=peers) for place in "abc")
    a.config["k"] = 1
    follower = next(place for place in "abc" if place != a.cluster.leader())
    hosts.await_voters(hosts.start("d", seeds=peers[follower]), "abcd")


def test_the_error_for_a_duplicate_name_gives_the_other_address(hosts):
    a, _, _ = (hosts.start(place) for place in "abc")
    hosts.names["d"] = "b"
    duplicate = hosts.start("d")

    def refusal():
        with pytest.raises((coord.IdentityError, coord.Unavailable)) as caught:
            duplicate.config.put("k", 1, timeout=0.2)
        return f"'b' is taken by the member at {hosts.addresses['b']}" in str(caught.value)

    until(refusal, "the duplicate to be refused")
    hosts.await_voters(a, "abc")


def test_registers_outlast_two_voters_that_leave_and_one_more_that_stops(hosts):
    a, b, c, d, e = (hosts.start(place, leave_on_stop=True) for place in "abcde")
    hosts.await_voters(a, "abcde")
    a.register("r").set(7)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda node: node.stop(MAX_WAIT), (a, b)))
    hosts.await_voters(c, "cde")
    with pytest.raises(coord.MembershipError, match="fewer than 3 voters"):
        d.cluster.demote("c")
    c.stop(MAX_WAIT)
    hosts.await_voters(d, "cde")
    assert e.register("r").get() == 7


def test_the_command_joins_is_demoted_and_leaves(hosts):
    a, _, _ = (hosts.start(place) for place in "abc")
    program, data = [sys.executable, "-m", "coord"], ["-d", f"{hosts.directory}/d"]
    flags = ["--name", "d", "--bind", hosts.addresses["d"], "--seeds", ",".join(hosts.seeds), "--leave-on-stop"]
    process = hosts.stack.enter_context(subprocess.Popen([*program, "node", *data, *flags]))
    hosts.stack.callback(process.kill)
    hosts.await_voters(a, "abcd")
    assert run("member", "demote", "d", *data, "--timeout", "60").returncode == 0
    hosts.await_voters(a, "abc")
    assert run("member", "promote", "d", *data, "--timeout", "60").returncode == 0
    hosts.await_voters(a, "abcd")
    process.terminate()
    assert process.wait(MAX_WAIT) == 0
    hosts.await_voters(a, "abc")


@pytest.mark.parametrize(
    ("wrong", "said"),
    [
        ({"seeds": []}, "1 to 99 addresses"),
        ({"seeds": {"a": "ipc://a"}}, "expected a list"),
        ({"seeds": [5]}, "seeds"),
        ({"seeds": "somewhere"}, "seeds"),
        ({"expect": 1}, "second group"),
        ({"expect": True}, "expect=True"),
        ({"peers": {"a": "ipc://a"}}, "cannot be combined with peers"),
        ({"bind": None}, "requires name= and bind="),
        ({"bind": "tcp://127.0.0.1:0"}, "advertise"),
    ],
)
def test_wrong_settings_are_refused(wrong, said):
    with pytest.raises(coord.ConfigurationError, match=said):
        coord.Node("a", **{"bind": "ipc://a", "seeds": ["ipc://a", "ipc://b"], **wrong})
