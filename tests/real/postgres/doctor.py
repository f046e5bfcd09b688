"""Runs `coord doctor` on a database."""

from __future__ import annotations

import json

from real.cli.harness import run


def findings(*arguments):
    done = run("doctor", "-o", "json", *arguments)
    return done.returncode, {finding["check"]: finding for finding in json.loads(done.stdout)["findings"]}
