"""The `metrics=` port shows the names that come from requests only to peers on its own machine."""

import json
from pathlib import Path

import pytest

from support.namespaces import why_no_namespaces
from support.slow import slow

PROGRAM = Path(__file__).parent / "programs/open_port.py"
BOUND_PROGRAM = PROGRAM.with_name("bound_port.py")
NETWORK = """
ip link set lo up
ip address add 192.0.2.1/32 dev lo
ip address add 2001:db8::1/128 dev lo nodad || true
exec "$@"
"""
OPEN = ["/metrics", "/livez", "/readyz", "/leader", "/elected/leader"]
PRIVATE = ["/", "/?asset=script", "/report.json", "/jobs.json", "/job.json?name=reset", "/session.json"]
TRICKS = ["/metrics/../report.json", "//report.json", "/%72eport.json", "/unknown"]
SECRETS = "ada@example.com", "k3Jx9resetTokenQ7"


@pytest.mark.parametrize(
    ("bind", "remote", "local"),
    [
        ("0.0.0.0", "192.0.2.1", "127.0.0.1"),
        *slow(("[::]", "[2001:db8::1]", "[::1]")),
        ("[::]", "192.0.2.1", "127.0.0.1"),
    ],
)
def test_other_machines_get_only_the_metrics_and_the_probes(harness, bind, remote, local):
    if reason := why_no_namespaces():
        pytest.skip(reason)
    if bind == "[::]" and not Path("/proc/net/if_inet6").exists():
        pytest.skip("platform: the kernel has no IPv6")
    paths = [*OPEN, *PRIVATE, *TRICKS, "/elected/../report.json"]
    urls = [f"http://{peer}:9464{path}" for peer in (remote, local) for path in paths]
    host = harness.host("a", COORD_METRICS=f"{bind}:9464")
    program = host.start(PROGRAM, *SECRETS, *urls, prefix=("unshare", "--net", "sh", "-ec", NETWORK, "sh"))
    responses = json.loads(program.wait())
    far, near = ({path: responses[f"http://{peer}:9464{path}"] for path in paths} for peer in (remote, local))

    assert {far[path][0] for path in OPEN} == {near[path][0] for path in OPEN + PRIVATE} == {200}
    assert {far[path][0] for path in PRIVATE + TRICKS} == {403}
    assert "ssh -L 9464:127.0.0.1:9464" in far["/"][1]
    for secret in SECRETS:
        assert any(secret in text for _, text in near.values())
        assert not any(secret in text for _, text in far.values())


@pytest.mark.parametrize(("peer", "status"), [("192.0.2.1", 200), ("192.0.2.2", 403)])
def test_a_port_on_one_address_admits_only_a_peer_at_that_address(harness, peer, status):
    if reason := why_no_namespaces():
        pytest.skip(reason)
    network = f"ip address add 192.0.2.2/32 dev lo{NETWORK}"
    host = harness.host("a", COORD_METRICS="192.0.2.1:9464")
    program = host.start(BOUND_PROGRAM, "192.0.2.1", peer, prefix=("unshare", "--net", "sh", "-ec", network, "sh"))
    code, text = json.loads(program.wait())
    assert code == status
    assert status == 200 or "ssh -L 9464:192.0.2.1:9464" in text
