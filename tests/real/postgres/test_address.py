"""PostgreSQL URLs as platforms and libraries write them. Nothing connects."""

import traceback
from urllib.parse import quote, urlparse

import pytest
from hypothesis import given
from hypothesis import strategies as st
from psycopg import pq
from sqlalchemy import URL

import coord
import coord.aio
from coord._backends.postgres.address import _DEFAULTS, _LIBPQ, parse

BASE = "postgres://u:hunter2@h/d"
SOCKET = "/cloudsql/p:r:i"
PRIMARY = {"target_session_attrs": "read-write"}


def parameters(url):
    return dict(parse(url).parameters.items() - _DEFAULTS.items())


@pytest.mark.parametrize(
    ("url", "changes"),
    [
        *((f"{scheme}://u:hunter2@h/d", {}) for scheme in ("postgresql", "postgis", "pgsql", "postgresql+psycopg2")),
        (f"  {BASE}?\r\n", {}),
        ("postgres://u.ref:hunter2@a-1.b.com:6543/d", {"user": "u.ref", "host": "a-1.b.com", "port": "6543"}),
        ("postgres://u@azure:hunter2@h/d", {"user": "u@azure"}),
        ("postgres://h/d?user=u@azure&password=hunter2", {"user": "u@azure"}),
        ("postgres://u@h:1/d?password=a@b/c+d", {"password": "a@b/c+d", "port": "1"}),
        (f"{BASE}?sslmode=require&channel_binding=require", {"sslmode": "require", "channel_binding": "require"}),
        (f"{BASE}?options=endpoint%3Dep-1", {"options": "endpoint=ep-1"}),
        (f"{BASE}?options=-c+a%3D1", {"options": "-c a=1"}),
        (f"{BASE}?connect_timeout=9&application_name=web", {"connect_timeout": "9", "application_name": "web"}),
        ("postgresql+asyncpg://u:hunter2@h/d?ssl=require&prepared_statement_cache_size=0", {"sslmode": "require"}),
        (f"{BASE}?ssl=true", {"sslmode": "require"}),
        (f"{BASE}?sslmode=verify-full&ssl=true", {"sslmode": "verify-full"}),
        (f"{BASE}?pgbouncer=true&schema=public&connection_limit=1&pool_timeout=9&socket_timeout=9&supa=base.x", {}),
        (f"{BASE}?currentSchema=a&conn_max_age=9&statement_cache_size=0&encoding=utf8&pool=5&timeout=5", {}),
        (f"postgres://u:hunter2@/d?host={SOCKET}", {"host": SOCKET}),
        (f"postgres://u:hunter2@{quote(SOCKET, safe='')}/d", {"host": SOCKET}),
        (f"postgresql+pg8000://u:hunter2@/d?unix_sock={SOCKET}/.s.PGSQL.5432", {"host": SOCKET, "port": "5432"}),
        ("postgres://u:hunter2@[::1]:7/d", {"host": "::1", "port": "7"}),
        ("postgres://u:hunter2@/d?host=::1", {"host": "::1"}),
        ("postgres://u:hunter2@a:1,[::1],c:3/d", {"host": "a,::1,c", "port": "1,,3", **PRIMARY}),
        ("postgres://u:hunter2@/d?host=a:1&host=b:2", {"host": "a,b", "port": "1,2", **PRIMARY}),
        ("postgres://u:hunter2@/d?host=a,b&port=1", {"host": "a,b", "port": "1,1", **PRIMARY}),
        ("postgres://u:hunter2@a,b/d?target_session_attrs=any", {"host": "a,b", "target_session_attrs": "any"}),
        *(
            (f"postgres://u:{raw}@h/d", {"password": raw})
            for raw in ("a@b", "a/b", "1/b", "a?b", "a#b", "a:b", "a,b", "[a]", "a b", "50%", "a+b", "a&b=c", "ü")
        ),
    ],
)
def test_accepted_urls(url, changes):
    assert parameters(url) == {"user": "u", "password": "hunter2", "host": "h", "dbname": "d", **changes}
    assert "hunter2" not in repr(parse(url))


def test_libpq_supplies_the_missing_parts():
    assert parameters("postgresql://") == {}
    assert parameters("postgresql:///d?service=s") == {"dbname": "d", "service": "s"}
    assert {option.keyword.decode() for option in pq.Conninfo.get_defaults()} >= _DEFAULTS.keys()


def test_every_option_of_libpq_is_passed_on():
    for name in _LIBPQ - {"sslmode"}:
        assert parse(f"{BASE}?{name}=1").parameters[name] == "1"


@given(st.text(st.characters(codec="utf-8", exclude_characters="\0"), min_size=1).filter(lambda text: text != "***"))
def test_any_password_that_sqlalchemy_renders(password):
    url = URL.create("postgresql+psycopg", "u", password, "::1", 7, "d", {"sslrootcert": "/a b"})
    found = parse(url.render_as_string(hide_password=False)).parameters
    assert (found["password"], found["host"], found["sslrootcert"]) == (password, "::1", "/a b")


@pytest.mark.parametrize(
    ("addresses", "message"),
    [
        (f"{BASE}?sslmod=require", "'sslmod'. Did you mean sslmode"),
        (f"{BASE}?SSLMode=require", "Did you mean sslmode"),
        (f"{BASE}?slmode=require", "Did you mean sslmode"),
        (f"{BASE}?chanel_binding=require", "Did you mean channel_binding"),
        (f"{BASE}?tls=true", "Use sslmode"),
        (f"{BASE}?sslmode=requir", "unknown value"),
        (f"{BASE}?sslmode=", "unknown value"),
        (f"{BASE}?sslmode", "told apart"),
        (f"{BASE}?pgbouncer=true?sslmode=require", "Separate the options"),
        (f"{BASE}&sslmode=require", "told apart"),
        (str(URL.create("postgresql", "u", "hunter2", "h")), "hide_password=False"),
        ("postgres://u:hunter2/d", "malformed"),
        ("postgres://u:hunter2@h:99999/d", "port"),
        ("postgres://u:hunter2@[::1/d", "malformed"),
        ("postgres://u:hunter2@a,/d", "do not match"),
        ("postgres://u:hunter2@a,b/d?port=1,2,3", "do not match"),
        ("postgres://u:hunter2@h/my@db", "told apart"),
        ("postgres://u:hunter2%ff@h/d", "UTF-8"),
        ("postgres://u:hunter2\udcff@h/d", "UTF-8"),
        ("postgres://u:hunter2%00@h/d", "NUL"),
        ("postgres://u:1?hunter2=x@h/d", "NAME=VALUE"),
        ("postgres://h/d?password=a&hunter2ssl=b", "unknown option"),
        ("postgres://h/d?user=u;password=hunter2", "another value"),
        (f"{BASE},{BASE}", "second URL"),
        (f"{BASE}?application_name=a tcp://a:1", "second URL"),
        ([BASE, BASE], "only address"),
        (["nonsense", BASE], "only address"),
        ({"a": BASE}, "only address"),
        (f"tcp://a:1,{BASE}", "accept a login"),
        (f"ipc://a,{BASE}", "accept a login"),
        ("postgress://u:hunter2@h/d", "accept a login"),
        ("jdbc:postgresql://h/d?password=hunter2", "accept a login"),
        ("host=h password = hunter2", "accept a login"),
        (BASE.encode(), "accept a login"),
        ({BASE}, "accept a login"),
        (urlparse(BASE), "accept a login"),
        (URL.create("postgresql", host="h", query={"password": "hunter2"}), "accept a login"),
    ],
    ids=ascii,
)
def test_an_error_is_clear_and_has_no_password(addresses, message):
    for create in coord.Client, coord.aio.connect:
        with pytest.raises(coord.ConfigurationError, match=message) as caught:
            create(addresses)
        assert "hunter2" not in "".join(traceback.format_exception(caught.value))
        assert caught.value.__context__ is None


@given(st.lists(st.sampled_from([*"@:/?&=,%[]# a1", "host=", "port=", "ssl", "%2C"]), max_size=12).map("".join))
def test_an_unencoded_password_is_parsed_or_rejected_but_never_shown(middle):
    try:
        text = parse(f"postgres://u:hunter2{middle}hunter2@h/d").shown
    except coord.ConfigurationError as error:
        text = str(error)
    assert "hunter2" not in text


def test_redaction_leaves_other_words_intact():
    address = parse("postgres://u:on@[::1]:7/d?sslpassword=a.b")
    assert address.redact('connection "on" a.b') == 'connection "***" ***'
    assert address.shown == "postgresql://u@[::1]:7/d"


@pytest.mark.parametrize(
    "servers", ["@/d?host=/var/run/postgresql", "@/d?host=/cloudsql/p:r:i&port=7", "@%2Ftmp%2F50%25:7,[::1]:8,h:9/d"]
)
def test_the_shown_address_leads_to_the_same_servers(servers):
    """`Moved` advises that address, and `coord move --undo` connects to it."""
    address = parse(f"postgresql://u{servers}")
    assert parse(address.shown) == address
