"""Real processes with CURVE and default options, on the slowest supported links."""

import json
import shutil
from pathlib import Path

import pytest

from real.transports import bulk_worker
from real.transports.bulk_worker import VALUE_BYTES
from real.transports.slow_links import SlowLinks
from support.harness import SECRET, Harness
from support.namespaces import namespaces_allowed
from support.waiting import until

DOCUMENTS = 24
MEMBERS = "abc"
CLIENT_HOST = "d"


def evaluate(worker, expression):
    return json.loads(worker.ask(expression))


def start_worker(host, links, **variables):
    return host.start(bulk_worker.__file__, prefix=links.prefix(host.name), COORD_SECRET=SECRET, **variables)


def start_group(harness, links):
    """Start one worker for each member, and make "a" the Raft leader."""
    peers = ",".join(f"{name}={links.addresses[name]}" for name in MEMBERS)
    workers = []
    for name in MEMBERS:
        host = harness.host(name, COORD_NAME=name, COORD_BIND=links.addresses[name], COORD_PEERS=peers)
        workers.append(start_worker(host, links, COORD_DATA_DIR=host.data_dir))
        workers[-1].send("here.start()")
    for worker in workers:
        worker.read()
        until(lambda worker=worker: evaluate(worker, "[here.config.put('started', True)]"), "the group works")
    transfer = "here.status().leader == 'a' or not [here.cluster.transfer_leadership('a')]"
    until(lambda: evaluate(workers[0], transfer), "a is the Raft leader", interval=0.5)


@pytest.mark.slow
def test_a_distant_client_keeps_leading_while_it_moves_bulk_data():
    if not (namespaces_allowed() and shutil.which("tc") and Path("/dev/net/tun").exists()):
        pytest.skip("needs network namespaces, tc and a tun device")
    with Harness() as harness:  # in this directory, the fixture `harness` is a `TransportHarness`
        links = SlowLinks(harness, MEMBERS + CLIENT_HOST)
        start_group(harness, links)
        links.limit(CLIENT_HOST, megabits=1)
        links.delay(round_trip=0.3)
        endpoints = ",".join(links.addresses[name] for name in MEMBERS)
        client = start_worker(harness.host(CLIENT_HOST), links, COORD_ENDPOINTS=endpoints)
        assert evaluate(client, "[here.on_leader(lead), here.start()]")
        until(lambda: evaluate(client, "events"), "the client leads", interval=0.2)

        assert evaluate(client, f"write({DOCUMENTS}, timeout=120)") == []
        assert evaluate(client, f"read({DOCUMENTS}, timeout=120)") == DOCUMENTS * VALUE_BYTES
        assert evaluate(client, "events") == ["elected"]
        assert max(links.traffic(CLIENT_HOST)) < 1.5 * DOCUMENTS * VALUE_BYTES
