"""A process exits while its member is loading its data on another thread."""

import pytest

from support.server import run

PROGRAM = """
import contextlib, sys, threading
import coord
from coord._backends.member import MemberBackend
from coord._client.loop import Loop
from coord._process.startups import Startup

sys.stderr = sys.stdout
loading, stopping = threading.Event(), threading.Event()

def after(step, function):
    return lambda *arguments, **keywords: (step(), function(*arguments, **keywords))[1]

# The member continues to load only once the exit has started to stop it, or to abort the start.
MemberBackend._build = after(lambda: (loading.set(), stopping.wait()), MemberBackend._build)
Loop.stop = after(stopping.set, Loop.stop)
Startup.abort = after(stopping.set, Startup.abort)
here = coord.{create}

def use():
    with contextlib.suppress(coord.ClosedError):
        here.{call}

threading.Thread(target=use, daemon=True).start()
loading.wait()
"""


@pytest.mark.parametrize(
    ("create", "call"),
    [
        ("from_env(data_dir='data', registry=None)", "config.get('key')"),
        ("Node(data_dir='data', registry=None, leave_on_stop=True)", "start()"),
    ],
    ids=["from_env", "Node"],
)
def test_the_exit_reports_no_failure(tmp_path, create, call):
    output = run("-c", PROGRAM.format(create=create, call=call), directory=tmp_path, forked=False)
    assert "Error" not in output and "unexpectedly" not in output, output
