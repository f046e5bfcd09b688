"""The settings editor in a real browser. With COORD_EDITOR_PICTURE set to a path, a screenshot is saved there."""

# ruff: noqa: F811

import os

import pytest
from selenium.webdriver import Keys

import coord
from coord.contrib import dashboard
from real.dashboard.viewer import patient_actions  # noqa: F401
from real.metrics.browser import HOSTILE, Page, browser, chromium, serving  # noqa: F401
from support.node_group import STEADY
from support.waiting import until

VALUES = {
    "banner": "\nClosed today.\nBack on Monday.",
    "beta": False,
    "checkout": True,
    "footer": f"</textarea>{HOSTILE}",
    "header": "a\r\nb",
    "limit": 2**60 + 1,
    "owner": None,
    "retry": {"tries": 3, "factor": 2.0},
    "salt": b"\0\xff",
}


@pytest.fixture
def here():
    with coord.Node("web-1", group="shop", options=STEADY, registry=None) as node:
        for name, value in VALUES.items():
            node.config[f"flags/{name}"] = value
        yield node


@pytest.fixture
def page(browser, here):
    with serving(dashboard.wsgi(here, authorize=lambda environ: "ada", settings="flags/")) as origin:
        page = Page(browser, origin)
        page.until(lambda: page.rows("settings"))
        yield page


def row(name):
    return f'#settings [data-key="flags/{name}"]'


def press(page, name, button):
    page.click(f"{row(name)} [value={button}]")
    return until(lambda: page.text(f"{row(name)} .result:not(.dim) > span"), "the result")


def test_edits_keep_types_and_text(page, here):
    for name, typed in {
        "banner": "\nBye",
        "limit": "1",
        "footer": "!",
        "header": " ",
        "retry": " ",
        "salt": " ",
    }.items():
        page.find(f"{row(name)} textarea").send_keys(typed)
        assert press(page, name, "save") == "Saved."
    assert press(page, "beta", "toggle") == "Saved."
    assert page.text(f"{row('beta')} [aria-checked=true]") == "true"
    expected = VALUES | {"beta": True, "limit": VALUES["limit"] * 10 + 1}
    expected["banner"] += "\nBye"
    expected["footer"] += "!"
    assert repr(here.config.values("flags/")) == repr(list(expected.values()))
    assert not page.texts("#settings img")
    page.resize(360)
    assert not page.overflow()


def test_enter_saves_a_one_line_value(page, here):
    text = "5\u00a0€ 👩\u200d💻"
    here.config["flags/price"] = text
    page.until(lambda: page.texts(row("price")))
    field = page.find(f"{row('price')} textarea")
    field.send_keys(Keys.ENTER)
    assert field.get_property("value") == text
    field.send_keys("!", Keys.ENTER)
    until(lambda: page.text(f"{row('price')} .result > span") == "Saved.", "the result")
    assert here.config["flags/price"] == text + "!"

    field.send_keys(Keys.SHIFT, Keys.ENTER, Keys.NULL, "a", Keys.ENTER, "b")
    assert press(page, "price", "save") == "Saved."
    assert here.config["flags/price"] == text + "!\na\nb"


def test_a_concurrent_edit_is_reported_and_typed_text_stays(page, here):
    field = page.find(f"{row('banner')} textarea")
    field.send_keys(" By")
    here.config["flags/a"] = 0.25
    here.config["flags/banner"] = "Open"
    page.until(lambda: page.text(f"{row('banner')} pre") == "Open")
    page.press("e")
    assert "not saved" in press(page, "banner", "save")
    assert here.config["flags/banner"] == "Open"
    if path := os.environ.get("COORD_EDITOR_PICTURE"):
        page.resize(1280, 1100)
        page.driver.save_screenshot(path)
    assert press(page, "banner", "overwrite") == "Saved."
    assert here.config["flags/banner"] == VALUES["banner"] + " Bye"

    here.config["flags/banner"] = "Later"
    page.until(lambda: field.get_property("value") == "Later")
    field.send_keys("?")
    page.click("[value=discard]")
    assert field.get_property("value") == "Later"

    field.send_keys("!")
    del here.config["flags/banner"]
    assert "not saved" in press(page, "banner", "save")
    assert field.get_property("value") == "Later!"
