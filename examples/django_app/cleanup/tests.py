"""Tests of the job and the view. Each test has an empty group in memory, and never opens the real data directory."""

from datetime import UTC, datetime, timedelta

from django.contrib.sessions.models import Session
from django.test import TestCase

import coord.testing
from cleanup.jobs import clear_sessions
from coord.contrib.django import here

DUE = datetime(2026, 1, 1, tzinfo=UTC)


class ClearSessionsTest(TestCase):
    def run(self, result=None):
        with coord.testing.in_memory(here, serve=False):
            return super().run(result)

    def test_it_deletes_only_expired_sessions(self):
        Session.objects.create(session_key="expired", expire_date=DUE - timedelta(days=1))
        Session.objects.create(session_key="valid", expire_date=DUE + timedelta(days=1))
        clear_sessions(due=DUE)
        assert Session.objects.get().session_key == "valid"
        assert self.client.get("/").json() == {"due": DUE.isoformat(), "deleted": 1}

    def test_a_due_time_runs_once(self):
        assert clear_sessions.run(due=DUE).outcome == "ran"
        assert clear_sessions.run(due=DUE).outcome == "done"
