"""While a restart of the server delays all grants, a non-blocking acquire fails with a warning, and a job waits."""

import signal
from dataclasses import replace

import coord
from coord._logs import logs
from support.node_group import STEADY
from support.waiting import MAX_WAIT


def restart(postgres, here):
    here.config["connected"] = 1
    postgres.stop(signal.SIGINT)
    postgres.start()
    here.config.get("connected", linearizable=True, timeout=MAX_WAIT)


def test_a_connected_process_is_refused_with_one_warning(postgres, connect, caplog):
    here = connect(options=replace(STEADY, session_ttl=120, session_grace=240))
    restart(postgres, here)
    assert [here.lock(name).acquire(blocking=False) for name in "ab"] == [None, None]
    logs.catch_up()
    assert caplog.text.count("cannot be granted yet") == 1


def test_a_job_waits(postgres, connect):
    here = connect(options=coord.Options(default_timeout=MAX_WAIT))
    restart(postgres, here)
    assert here.once("report", key="monday")(lambda: "sent")() == "sent"
