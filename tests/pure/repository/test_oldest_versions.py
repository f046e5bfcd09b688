"""The manual, setup.cfg and `tox -e lowest` name the same oldest versions."""

import configparser
import re

from install_lowest import FRAMEWORKS, lower_bounds
from support.checkout import ROOT


def test_the_manual_lists_the_lower_bounds_of_the_frameworks():
    page = (ROOT / "docs/reference/backends.md").read_text(encoding="utf-8")
    section = page.partition("### Frameworks\n")[2].partition("\n#")[0]
    listed = dict(re.findall(r"^\| (\w+) \| (\d.*) \|$", section.lower(), re.MULTILINE))
    assert listed == {name: lower_bounds()[name] for name in FRAMEWORKS}


def test_the_lowest_environment_installs_every_framework():
    config = configparser.ConfigParser(interpolation=None)
    config.read(ROOT / "tox.ini", encoding="utf-8")
    assert set(FRAMEWORKS) <= set(config["testenv:lowest"]["deps"].split())
