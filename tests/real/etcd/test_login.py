"""etcd addresses, TLS and password authentication."""

import json
import threading
from contextlib import closing, suppress

import pytest

import coord
from coord._backends.etcd import kv
from coord._backends.etcd.address import parse
from coord._backends.etcd.gateway import Gateway
from coord._platform.clock import clock
from support.certificates import certificate
from support.etcd_servers import Etcd, Server, program, soon
from support.holds import take
from support.pages import output
from support.waiting import MAX_WAIT, until


def test_an_address():
    address = parse("etcd://app:s%40cret@one,[::1]:7/")
    assert (address.servers, address.user, address.password) == ((("one", 2379), ("::1", 7)), "app", "s@cret")
    assert "cret" not in repr(address)


@pytest.mark.parametrize("rest", ["", "a,", "a:0", "a:70000", "a b", "a/path", "a?ca=x", "a?x=y", "a?password_file=."])
def test_an_invalid_address_is_rejected_without_its_password(rest):
    with pytest.raises(coord.ConfigurationError) as caught:
        parse(f"etcd://app:hidden@{rest}")
    assert "hidden" not in str(caught.value)


def test_a_list_of_servers_is_refused_without_its_password():
    with pytest.raises(coord.ConfigurationError, match="one string") as caught:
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


def test_the_error_names_urllib3_if_it_is_not_installed(tmp_path):
    assert "pip install 'urllib3>=2.8.1'" in output(WITHOUT, tmp_path)


def etcd_with_tls(cert, key):
    flags = f"--cert-file={cert}", f"--key-file={key}", f"--trusted-ca-file={cert}", "--client-cert-auth"
    return Etcd(1, "--bcrypt-cost=4", *flags, tls=f"ca={cert}&cert={cert}&key={key}")


def test_tls_with_certificates_on_both_sides(tmp_path):
    cert, key = certificate(tmp_path)
    with etcd_with_tls(cert, key) as etcd:
        config = etcd.connect().config
        with config.watch(timeout=MAX_WAIT) as watch:
            config["k"] = 1
            assert next(watch).value == 1
        bare = etcd.address.partition("?")[0]
        with pytest.raises(coord.AuthenticationError, match=r"not trusted.*Set ca="):
            etcd.connect(bare)
        with pytest.raises(coord.Unavailable):
            etcd.connect(f"{bare}?ca={cert}", timeout=0.5)


def add_users(etcd):
    """Add the users "root" and "app". "app" may use only the group "coord"."""
    for name in ("root", "app"):
        etcd.call("auth/user/add", name=name, password="secret")
        etcd.call("auth/role/add", name=name)
        etcd.call("auth/user/grant", user=name, role=name)
    etcd.call("auth/role/grant", name="app", perm={"permType": "READWRITE", **kv.under(b"/coord/coord/")})


@pytest.fixture
def authenticated_etcd():
    with Etcd(1, "--bcrypt-cost=4") as etcd:
        add_users(etcd)
        etcd.call("auth/enable")
        yield etcd


def as_root(etcd, path, **request):
    with closing(Gateway(parse(login(etcd.address, "root:secret")))) as root:
        return root.call(path, request, soon())


def login(address, who):
    return address.replace("//", f"//{who}@")


def test_a_user_without_the_root_role_gets_a_report_without_problems(authenticated_etcd):
    health = authenticated_etcd.connect(login(authenticated_etcd.address, "app:secret")).health()
    until(lambda: json.loads(health.report())["problems"] == [])


def test_a_password(authenticated_etcd, tmp_path):
    (tmp_path / "password").write_text("secret\n")
    address = f"{login(authenticated_etcd.address, 'app')}?password_file={tmp_path}/password"
    take(authenticated_etcd.connect(address)).release()
    for refused, group in (
        (authenticated_etcd.address, "coord"),
        (login(authenticated_etcd.address, "app:x"), "coord"),
        (address, "other"),
    ):
        with pytest.raises(coord.AuthenticationError):
            authenticated_etcd.connect(refused, group=group)


def test_a_watch_that_etcd_cancels_resumes_or_raises(authenticated_etcd):
    relay, root = (
        authenticated_etcd.relay(),
        authenticated_etcd.connect(login(authenticated_etcd.address, "root:secret")),
    )
    watch = authenticated_etcd.connect(login(relay.address, "app:secret")).config.watch(
        conflate=False, timeout=MAX_WAIT
    )
    # This invalidates the user's tokens.
    root._backend._gateway.call("auth/user/changepw", {"name": "app", "password": "secret"}, soon())
    relay.reset()
    root.config["k"] = 1
    assert next(watch).value == 1
    root._backend._gateway.call("auth/user/revoke", {"name": "app", "role": "app"}, soon())
    relay.reset()
    with pytest.raises(coord.AuthenticationError):
        next(watch)


def test_a_token_that_expires_during_two_requests_is_not_an_authentication_error(authenticated_etcd):
    def expire():
        root.call("auth/user/changepw", {"name": "app", "password": "secret"}, soon())
        with pytest.raises(coord.Unavailable):
            app.send("kv/range", request, soon())

    root, app = (Gateway(parse(login(authenticated_etcd.address, f"{name}:secret"))) for name in ("root", "app"))
    request = kv.one(b"/coord/coord/k")
    with closing(root), closing(app):
        with pytest.raises(coord.Unavailable):
            app.send("kv/range", request, soon(), before_send=expire)
        app.call("kv/range", request, soon())


def test_a_gateway_that_cannot_reach_its_server_is_not_an_authentication_error(etcd, monkeypatch):
    words = 'connection error: desc = "transport: authentication handshake failed: EOF"'
    read, failures = etcd.gateway._read, [json.dumps({"error": words, "message": words, "code": 14}).encode()]
    monkeypatch.setattr(etcd.gateway, "_read", lambda line: read(failures.pop() if failures else line))
    assert etcd.call("kv/range", **kv.one(b"k")) and not failures


def test_threads_share_one_slow_login_and_the_lease_is_renewed_meanwhile(authenticated_etcd, monkeypatch):
    def hold_back_logins(sent, upward):
        if upward and sent.endswith(b"}"):
            requests.append(sent)
        return upward or b"/auth/authenticate" not in sent or proceed.wait(MAX_WAIT)

    def count(text):
        return sum(text in request for request in requests)

    def renews():
        # etcd 3.5.30 requires a token here. The call then waits for the login, which must not time out meanwhile.
        with suppress(coord.Unavailable, coord.OutcomeUnknown):
            client._backend._gateway.send("lease/keepalive", {"ID": "1"}, clock() + 1)
        return count(b'{"ID": "1"}')

    monkeypatch.setattr("coord._backends.etcd.gateway._LOGIN_SECONDS", 2 * MAX_WAIT)
    relay, requests, proceed = authenticated_etcd.relay(), [], threading.Event()
    client = authenticated_etcd.connect(login(relay.address, "app:secret"))
    watches = [client.config.watch(timeout=MAX_WAIT) for _ in range(3)]
    hold = take(client)
    authenticated_etcd.callback(proceed.set)
    relay.cut()  # a renewal must not start a login that `heal` would break
    as_root(authenticated_etcd, "auth/user/changepw", name="app", password="secret")  # invalidates the user's tokens
    relay.heal(hold_back_logins)
    until(lambda: count(b"/auth/authenticate"), "a login")
    for _ in range(3):
        with pytest.raises(coord.Unavailable):
            client.config.get("k", timeout=0.05)
    until(renews, "a renewal during the login")
    proceed.set()
    client.config["k"] = 1
    assert [next(watch).value for watch in watches] == [1, 1, 1]
    assert count(b"/auth/authenticate") == 1 and until(hold.held, "the hold")


def test_a_login_avoids_a_server_that_hangs(authenticated_etcd):
    relay, sent_there = authenticated_etcd.relay(), []
    relay.filter = lambda sent, upward: sent_there.append(sent)
    address = login(f"{relay.address},127.0.0.1:{authenticated_etcd.servers[0].port}", "app:secret")
    with closing(Gateway(parse(address), 0.2)) as gateway:
        gateway._server = "127.0.0.1", relay.port
        gateway.call("kv/range", kv.one(b"/coord/coord/k"), soon())
    assert sent_there and not any(b"authenticate" in sent for sent in sent_there)


def test_authentication_is_enabled_and_disabled_under_a_client(tmp_path):
    with etcd_with_tls(*certificate(tmp_path)) as etcd:
        add_users(etcd)
        client = etcd.connect(login(etcd.address, "app:secret"))
        hold, watch = take(client), client.config.watch(timeout=MAX_WAIT)
        for step in ("enable", "disable", "enable"):
            as_root(etcd, f"auth/{step}")
            client.config["k"] = step
            assert next(watch).value == step
        assert until(hold.held, "the hold")


@pytest.mark.parametrize("meanwhile", ["", "rota", "secret"], ids=["empty", "half-written", "late"])
def test_a_password_is_rotated_under_a_client(authenticated_etcd, tmp_path, meanwhile):
    file = tmp_path / "password"
    file.write_text("secret")
    client = authenticated_etcd.connect(f"{login(authenticated_etcd.address, 'app')}?password_file={file}")
    file.write_text(meanwhile)
    as_root(authenticated_etcd, "auth/user/changepw", name="app", password="rotated")

    def reports_the_rejection():
        with pytest.raises(coord.Unavailable) as caught:
            client.config.get("k", timeout=0.1)
        return "authentication failed" in str(caught.value)

    until(reports_the_rejection, "a rejected login")
    file.write_text("rotated\n")
    assert client.config.put("k", 1)


def test_certificate_key_and_ca_are_rotated_under_a_client(tmp_path):
    cert, key = certificate(tmp_path / "used")
    new_cert, new_key = (path.read_bytes() for path in certificate(tmp_path / "new"))
    with etcd_with_tls(cert, key) as etcd:
        client = etcd.connect()
        tls = client._backend._gateway.address.tls
        before = tls.current()
        for half_written in (b"", new_key[:80], new_key):  # the last does not match the certificate
            key.write_bytes(half_written)
            assert tls.current() is before
        etcd.servers[0].kill()
        cert.write_bytes(new_cert)
        etcd.servers[0].start()
        assert client.config.put("k", 1, timeout=MAX_WAIT)


def test_the_grpc_proxy_is_reported_or_skipped(etcd):
    proxy, port = Server("proxy", etcd.directory, False), etcd.servers[0].port
    flags = f"--endpoints=127.0.0.1:{port}", f"--listen-addr=127.0.0.1:{proxy.port}", f"--data-dir={proxy.data}"
    proxy.command = [program("etcd", "etcd-server"), "grpc-proxy", "start", *flags]
    proxy.command.append(f"--advertise-client-url=127.0.0.1:{proxy.port}")  # from 3.5 on, it connects to itself there
    etcd.callback(proxy.kill)
    proxy.start()
    for address in (proxy.address, login(proxy.address, "app:secret")):
        with pytest.raises(coord.ConfigurationError, match=r"no JSON gateway.*gRPC proxy"):
            etcd.connect(address)
    with closing(Gateway(parse(f"{proxy.address},127.0.0.1:{port}"))) as gateway:
        gateway._server = "127.0.0.1", proxy.port
        assert gateway.call("kv/range", kv.one(b"k"), soon())
