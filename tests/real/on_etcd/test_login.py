"""Addresses of etcd, TLS, and the login by password."""

from __future__ import annotations

import json
import subprocess
from contextlib import closing

import pytest

import coord
from coord.etcd import kv
from coord.etcd.address import parse
from coord.etcd.gateway import Gateway
from handles.holds import take
from node.group import PATIENCE
from on_etcd.servers import Etcd, program, soon
from pages import output


def test_an_address():
    address = parse("etcd://app:s%40cret@one,[::1]:7/")
    assert (address.servers, address.user, address.password) == ((("one", 2379), ("::1", 7)), "app", "s@cret")
    assert "cret" not in repr(address)


@pytest.mark.parametrize("rest", ["", "a,", "a:0", "a:70000", "a b", "a/path", "a?ca=x", "a?x=y", "a?password_file=."])
def test_what_is_no_address(rest):
    with pytest.raises(coord.ConfigurationError) as caught:
        parse(f"etcd://app:hidden@{rest}")
    assert "hidden" not in str(caught.value)


def test_a_list_of_servers_is_refused_without_its_password():
    with pytest.raises(coord.ConfigurationError, match="one text") as caught:
        coord.Client(["etcd://app:hidden@one.invalid", "etcd://app:hidden@two.invalid"])
    assert "hidden" not in str(caught.value)


WITHOUT = """
import sys, coord
sys.modules["urllib3"] = None
try:
    coord.Client("etcd://never.started.invalid")
except coord.ConfigurationError as error:
    print(error)
"""


def test_without_the_extra(tmp_path):
    assert "coord[etcd]" in output(WITHOUT, tmp_path)


def test_tls_with_certificates_on_both_sides(tmp_path):
    cert, key = tmp_path / "cert", tmp_path / "key"
    make = "req -x509 -newkey rsa:2048 -nodes -subj /O=test -addext subjectAltName=IP:127.0.0.1"
    command = [program("openssl", "openssl"), *make.split(), "-out", cert, "-keyout", key]
    subprocess.run(command, check=True, capture_output=True, timeout=PATIENCE)
    flags = f"--cert-file={cert}", f"--key-file={key}", f"--trusted-ca-file={cert}", "--client-cert-auth"
    with Etcd(1, *flags, tls=f"ca={cert}&cert={cert}&key={key}") as etcd:
        config = etcd.connect().config
        with config.watch(timeout=PATIENCE) as watch:
            config["k"] = 1
            assert next(watch).value == 1
        bare = etcd.address.partition("?")[0]
        with pytest.raises(coord.AuthenticationError, match="not trusted"):
            etcd.connect(bare)
        with pytest.raises(coord.Unavailable):
            etcd.connect(f"{bare}?ca={cert}", timeout=0.5)


@pytest.fixture
def guarded():
    """The user "app" may use the group "coord"."""
    with Etcd(1, "--bcrypt-cost=4") as etcd:
        for name in ("root", "app"):
            etcd.ask("auth/user/add", name=name, password="secret")
            etcd.ask("auth/role/add", name=name)
            etcd.ask("auth/user/grant", user=name, role=name)
        etcd.ask("auth/role/grant", name="app", perm={"permType": "READWRITE", **kv.under(b"/coord/coord/")})
        etcd.ask("auth/enable")
        yield etcd


def login(address, who):
    return address.replace("//", f"//{who}@")


def test_a_password(guarded, tmp_path):
    (tmp_path / "password").write_text("secret\n")
    address = f"{login(guarded.address, 'app')}?password_file={tmp_path}/password"
    take(guarded.connect(address)).release()
    for refused, group in ((guarded.address, "coord"), (login(guarded.address, "app:x"), "coord"), (address, "other")):
        with pytest.raises(coord.AuthenticationError):
            guarded.connect(refused, group=group)


def test_a_watch_that_etcd_cancels_goes_on_or_says_why_not(guarded):
    relay, root = guarded.relay(), guarded.connect(login(guarded.address, "root:secret"))
    watch = guarded.connect(login(relay.address, "app:secret")).config.watch(conflate=False, timeout=PATIENCE)
    # This ends the user's logins.
    root._backend._gateway.ask("auth/user/changepw", {"name": "app", "password": "secret"}, soon())
    relay.reset()
    root.config["k"] = 1
    assert next(watch).value == 1
    root._backend._gateway.ask("auth/user/revoke", {"name": "app", "role": "app"}, soon())
    relay.reset()
    with pytest.raises(coord.AuthenticationError):
        next(watch)


def test_a_login_that_expires_under_two_requests_is_no_wrong_password(guarded):
    def expire():
        root.ask("auth/user/changepw", {"name": "app", "password": "secret"}, soon())
        with pytest.raises(coord.Unavailable):
            app.send("kv/range", request, soon())

    root, app = (Gateway(parse(login(guarded.address, f"{name}:secret"))) for name in ("root", "app"))
    request = kv.one(b"/coord/coord/k")
    with closing(root), closing(app):
        with pytest.raises(coord.Unavailable):
            app.send("kv/range", request, soon(), leaving=expire)
        app.ask("kv/range", request, soon())


def test_a_gateway_that_cannot_reach_its_own_server_is_no_wrong_password(etcd, monkeypatch):
    words = 'connection error: desc = "transport: authentication handshake failed: EOF"'
    read, failures = etcd.gateway._read, [json.dumps({"error": words, "message": words, "code": 14}).encode()]
    monkeypatch.setattr(etcd.gateway, "_read", lambda line: read(failures.pop() if failures else line))
    assert etcd.ask("kv/range", **kv.one(b"k")) and not failures
