"""Runs `coord doctor` on a database."""

import json

from support.command_line import run


def findings(*arguments):
    done = run("doctor", "-o", "json", *arguments)
    return done.returncode, {finding["check"]: finding for finding in json.loads(done.stdout)["findings"]}
