"""Pipes `coord status` for a group of one member, and picks out lines and columns as a monitoring script does."""

import json
import subprocess
import sys

import coord


def status(*flags):
    command = [sys.executable, "-m", "coord.cli", "status", "-d", "shared", *flags]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True)
    print("exit code", done.returncode)
    return done.stdout


settings = {"data_dir": "shared", "options": coord.Options(default_timeout=60), "registry": None}
with coord.open(process="web", **settings) as here, here.election("leader").lead():
    here.once("report", key="2026-12-20")(lambda: None)()
    # A busy machine may cause a problem, which precedes the headline.
    lines = status().splitlines()
    start = next(number for number, line in enumerate(lines) if line.startswith("group "))
    headline, header, member, *rest = (line.split() for line in lines[start:])
    print([word for word in headline if not word.isdecimal()])
    print(header)
    print(member[:2])
    print(rest)
    print(sorted(json.loads(status("-o", "json"))))
    print("exiting")
