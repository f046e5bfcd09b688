"""`dictConfig` and `fileConfig` disable the existing loggers, which must not hide failures."""

import subprocess
import sys

import pytest

SETUP = """
import logging.config, sys, threading
import coord
from coord._logs import logs

def configure():
    logging.config.dictConfig({"version": 1})
    logging.basicConfig(stream=sys.stdout, level=logging.INFO, format="%(name)s %(funcName)s %(message)s")
"""


def run(source, directory):
    done = subprocess.run([sys.executable, "-c", SETUP + source], cwd=directory, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize("kind", ["Log", "blocking_logger"])
def test_a_disabled_logger_passes_on_warnings_and_obeys_levels_and_filters(tmp_path, kind):
    source = f"""
def speak(text):
    log.info(text)
    log.warning(text)
    logs.flush(60)

log = logs.{kind}("coord.host")
speak("")
configure()
speak("line\\nbreak")
logging.getLogger("coord").setLevel(logging.ERROR)
speak("below the level")
logging.getLogger("coord").setLevel(logging.DEBUG)
logging.getLogger("coord.host").addFilter(lambda record: record.msg != "filtered")
speak("filtered")
speak("last")
logging.disable()
speak("everything is off")
"""
    assert run(source, tmp_path).splitlines() == ["coord.host speak line\\nbreak", "coord.host speak last"]


def test_the_exceptions_of_hooks_jobs_and_callbacks_reach_the_log(tmp_path):
    source = """
here = coord.open(data_dir="data")
logged = {name: threading.Event() for name in ("hook", "job", "watch")}

def notice(record):
    if record.exc_info:
        logged[str(record.exc_info[1])].set()
    return True

def fail(name):
    raise OSError(name)

configure()
logging.getLogger().handlers[0].addFilter(notice)
here.on_leader(lambda leadership: fail("hook"))
here.schedule("report", 3600, immediately=True)(lambda: fail("job"))
with here:
    here.config.watch("key", callback=lambda event: fail("watch"))
    here.config["key"] = 1
    assert all(event.wait(60) for event in logged.values())
logs.flush(60)
"""
    log = run(source, tmp_path)
    assert all(f"OSError: {name}" in log for name in ("hook", "job", "watch"))
