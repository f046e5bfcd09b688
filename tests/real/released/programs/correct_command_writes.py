"""Changes settings from a script, with values that are close to those that `coord put` and `coord import` refuse."""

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
    here.config["flags/motto"] = "old"
    here.config["flags/unused"] = None
    command("put", "flags/charging", "false", "--json")
    command("put", "flags/motto", "true enough")
    command("put", "flags/word", '"false"', "--json")
    print(here.config.items("flags/"))
    file = '{"flags/charging": true, "flags/unused": "now a string", "other": 1}'
    print(command("import", "-", "--prune", "flags/", stdin=file))
    print(command("import", "-", "--prune", "flags/", stdin="{}"))
    print("exiting")
