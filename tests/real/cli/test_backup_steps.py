"""Runs the manual's steps for backing up and restoring the README's deployment."""

import re

import pytest

import coord
from support.node_group import STEADY
from support.pages import read, run_shell
from support.ports import free_addresses
from support.slow import slow_after


def follow(heading, directory):
    """Run the commands that act on the data. `contrib/test_runbook.py` runs the whole procedure."""
    section = read("recovery").partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    steps = re.findall(r"(?m)^ *(coord snapshot .*|\[ .* mv .*)", section)
    run_shell("\n".join(["export COORD_DATA_DIR=$PWD/shared", *steps]), directory)


@pytest.mark.parametrize("is_default", slow_after(1, [True, False]), ids=["default", "named and bound"])
def test_the_application_continues_from_its_backup(tmp_path, is_default):
    settings = {"data_dir": str(tmp_path / "shared"), "options": STEADY, "registry": None}
    if not is_default:
        settings |= {"name": "web", "group": "shop", "bind": next(free_addresses())}

    def report(here, day):
        return here.once("report", key=day)(lambda hold: hold.token)()

    with coord.from_env(**settings) as here:
        here.config["mode"] = "saved"
        report(here, "monday")
        follow("Taking a backup", tmp_path)
        here.config["mode"] = "lost"
        token = report(here, "tuesday")
    follow("A restore on one machine", tmp_path)
    with coord.from_env(**settings) as here:
        assert here.config["mode"] == "saved"
        assert report(here, "monday") is None
        assert report(here, "tuesday") > token
