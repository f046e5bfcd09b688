"""An application's tests, for `python -m unittest`. Each public call is the first one on a handle from `from_env`.

COORD_ENDPOINTS names the real group, which nothing may contact. FORM is "sync" or "async".
"""

import asyncio
import json
import os
import unittest
from dataclasses import replace
from unittest import mock

import coord
import coord.aio
from real.conformance.blocking import EventLoop
from real.events import table
from real.events.scene import LONG, Scene
from real.events.worker import Row

FORM = os.environ["FORM"]
#: These calls select the real group.
EXPLICIT_STARTS = {"Coordinator.start", "Coordinator.__enter__", "Coordinator.wait"}
ARGUMENTS = {"registry": None, "options": coord.Options(default_timeout=LONG)}


class FirstCalls(unittest.TestCase):
    def setUp(self):
        self.loop = EventLoop()
        self.addCleanup(self.loop.close)
        # This handle runs the member, which spares each of the others a takeover.
        self.other = self.new_handle()
        self.addCleanup(self.other.stop)
        assert self.other.wait_ready()

    def new_handle(self):
        if FORM == "sync":
            return coord.from_env(**ARGUMENTS)
        return self.loop.call(lambda: coord.aio.from_env(**ARGUMENTS))

    def test_each_call(self):
        sleep = self.enterContext(mock.patch("time.sleep"))
        async_sleep = self.enterContext(mock.patch("asyncio.sleep", wraps=asyncio.sleep))
        for number, call in enumerate(table.calls_of(FORM, "one_machine")):
            if call.after or call.names[0] in EXPLICIT_STARTS:
                continue
            if call.names[0].endswith(".trigger"):  # a test run does not serve schedules
                call = replace(call, rejection="no live worker declares it")
            with self.subTest(call.label):
                scene, here = Scene(self.other, f"row{number:03}", None), self.new_handle()
                try:
                    Row(call, scene).prepare()
                    first = Scene(here, scene.name, None)
                    for argument in ("revision", "version", "sequencer", "id"):
                        setattr(first, argument, getattr(scene, argument))
                    Row(call, first).run()
                    first.clean_up()
                except coord.Unsupported:  # the temporary group lacks what the real group lacks
                    assert call.needs
                finally:
                    scene.clean_up()
                    here.stop()
        sleep.assert_not_called()
        async_sleep.assert_not_called()

    def test_home(self):
        here = coord.from_env(**ARGUMENTS)
        self.addCleanup(here.stop)
        assert here.home == "node"

    def test_health_checks_from_before_the_start(self):
        here = self.new_handle()
        self.addCleanup(here.stop)
        health = here.health()
        health.why_not_ready()  # a probe that arrives first must not tie the object to the real group's backend
        assert here.wait_ready()
        assert (health.why_not_alive(), health.why_not_raft_leader()) == ("", "")
        assert json.loads(health.report())["backend"] == "members"
