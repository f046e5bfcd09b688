"""The requests of the dashboard's settings editor."""

from contextlib import ExitStack

import httpx
import pytest

import coord
from coord.metrics import http
from real.cli.deployments import STORES, Group, Servers
from real.dashboard.viewer import Viewer, patient_actions  # noqa: F401
from support.node_group import STEADY

#: The stored value, the user's text and the new value. None means that the text is refused.
EDITS = [
    (True, "false", False),
    (1, " 18446744073709551615\n", 2**64 - 1),
    (0.5, "2", 2.0),
    ("a", "5\n", "5\n"),
    ("a\r\n", r'"b\r\n"', "b\r\n"),
    ("5\u00a0€\u202f!", "6\u00a0€", "6\u00a0€"),
    ("👩\u200d💻 \U0001fae9", "b", "b"),
    (b"", '{"$bytes": "/w=="}', b"\xff"),
    ({}, '{"z": 1.0, "a": "hunter2"}', {"z": 1.0, "a": "hunter2"}),
    (True, "1", None),
    (1, "true", None),
    (1, "1.0", None),
    (1, "1,000", None),
    (0.5, "NaN", None),
    (0.5, "9" * 400, None),
    ([], "[" * 100_000, None),
    ({}, '{"hunter2": 1, "hunter2": 2}', None),
    ("", "x" * 70_000, None),
]


@pytest.fixture
def here():
    with coord.Node("web", options=STEADY, registry=None) as node:
        yield node


def test_an_edit_keeps_the_type_and_is_logged_without_values(here, caplog):
    viewer = Viewer.of(here, settings="s/")
    for old, text, new in EDITS:
        response = viewer.edit("s/k", text, here.config.put("s/k", old))
        assert response.status_code == (400 if new is None else 200), response.text
        assert repr(here.config["s/k"]) == repr(old if new is None else new)
    assert "'ada' asked to change setting 's/k': saved" in caplog.text
    assert "hunter2" not in caplog.text


def test_an_error_names_the_expected_type(here):
    viewer = Viewer.of(here, settings="s/")
    for old, text, message in [
        (1, "1,000", "valid int. Nothing was changed. Enter a whole number"),
        (0.5, "half", "valid float. Nothing was changed. Enter a number"),
        ([], "[\n'a']", "valid list (see line 2, column 1). Nothing was changed. Enter a JSON list"),
    ]:
        assert message in viewer.edit("s/k", text, here.config.put("s/k", old)).text


@pytest.mark.parametrize("deployment", ["client", *STORES])
def test_only_current_settings_under_the_prefix_are_changed(deployment):
    with Servers() as servers, ExitStack() as stack:
        here = Group(deployment, servers, stack).connect("admin")
        viewer = Viewer.of(here, settings="c")
        for key, options in {"other": {}, "coord/x": {}, "c/e": {"ephemeral": True}, "c/t": {"ttl": 3600}}.items():
            assert viewer.edit(key, "2", here.config.put(key, 1, **options)).is_client_error
            assert here.config[key] == 1
        revision = here.config.put("c/k", 1)
        assert viewer.edit("c/new", "2", 0).status_code == 409
        assert viewer.edit("c/k", "2", revision, {"X-Coord-Token": ""}).status_code == 403
        assert [viewer.edit("c/k", text, revision).status_code for text in "34"] == [200, 409]
        assert [(row["key"], row["text"]) for row in viewer.get("coord-settings.json")["rows"]] == [("c/k", "3")]


def test_the_editor_is_off_by_default_and_on_the_metrics_port(here):
    revision = here.config.put("s/k", "hunter2")
    assert Viewer.of(here, settings="s/").get("coord-settings.json")["count"] == 1
    port = httpx.Client(transport=httpx.WSGITransport(http.wsgi(here)), base_url="http://shop.test")
    for client in Viewer.of(here).client, port:
        assert client.get("/coord-settings.json").status_code == 404
        assert client.post("/coord-setting", json={"key": "s/k", "text": "", "revision": str(revision)}).is_client_error
        assert "hunter2" not in client.get("/report.json").text
    for prefix in "", "coord/", True:
        with pytest.raises((TypeError, ValueError), match="Pass the prefix"):
            Viewer.of(here, settings=prefix)
