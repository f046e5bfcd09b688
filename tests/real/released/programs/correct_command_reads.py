"""Reads a group of one member from a script, both while the application runs and after it has stopped."""

import subprocess
import sys

import coord


def command(*words, stdin=""):
    arguments = [sys.executable, "-m", "coord.cli", *words, "-d", "shared"]
    done = subprocess.run(arguments, input=stdin, capture_output=True, text=True)
    print(words, "exit code", done.returncode)
    return done.stdout


settings = {"data_dir": "shared", "options": coord.Options(default_timeout=60), "registry": None}
with coord.open(**settings) as here:
    here.config["flags/charging"] = True
    here.config["coordinates"] = [1, 2]
    print(command("get", "flags/charging", "--linearizable"))
    print(command("ls", "coordinates", "--values"))
print(command("get", "flags/charging"))
print(command("export"))
command("get", "flags/charging", "--linearizable")
print("exiting")
