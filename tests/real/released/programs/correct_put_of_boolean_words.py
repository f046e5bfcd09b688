"""Stores words such as `off` from a script: over a string, as JSON, and as part of a longer text."""

import subprocess
import sys

import coord


def command(*words):
    done = subprocess.run([sys.executable, "-m", "coord.cli", *words, "-d", "shared"], capture_output=True)
    print(words, "exit code", done.returncode)


with coord.from_env(data_dir="shared", options=coord.Options(default_timeout=60)) as here:
    here.config["mode"] = "auto"
    here.register("mode").set("auto")
    command("put", "mode", "off")
    command("register", "set", "mode", "off")
    command("put", "country", '"no"', "--json")
    command("put", "retries", "0", "--json")
    command("put", "state", "on hold")
    print(here.config.items(), here.register("mode").get())
    print("exiting")
