"""Real processes with CURVE and default options, on the slowest supported links."""

import shutil
from contextlib import closing
from pathlib import Path

import pytest

from real.transports.hosts import CLIENT_HOST, Hosts
from real.transports.worker import VALUE_BYTES
from support.namespaces import namespaces_allowed
from support.waiting import until

DOCUMENTS = 24


@pytest.mark.slow
def test_a_distant_client_keeps_leading_while_it_moves_bulk_data(tmp_path):
    if not (namespaces_allowed() and shutil.which("tc") and Path("/dev/net/tun").exists()):
        pytest.skip("needs network namespaces, tc and a tun device")
    with closing(Hosts(tmp_path)) as hosts:
        hosts.start_group()
        hosts.limit(CLIENT_HOST, megabits=1)
        hosts.delay(round_trip=0.3)
        client = hosts.start(CLIENT_HOST)
        assert client.evaluate("[here.on_leader(lead), here.start()]")
        until(lambda: client.evaluate("events"), "the client leads", interval=0.2)

        assert client.evaluate(f"write({DOCUMENTS}, timeout=120)") == []
        assert client.evaluate(f"read({DOCUMENTS}, timeout=120)") == DOCUMENTS * VALUE_BYTES
        assert client.evaluate("events") == ["elected"]
        assert max(hosts.traffic(CLIENT_HOST)) < 1.5 * DOCUMENTS * VALUE_BYTES
