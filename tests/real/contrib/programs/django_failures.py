"""Checks the Django plugin in a project that lacks parts or has wrong settings. One process runs all the checks."""

import asyncio
import io
import os
from pathlib import Path
from types import SimpleNamespace
from unittest import TestCase, mock

import django
import pytest
from asgiref.sync import async_to_sync
from django.conf import settings
from django.core.management import CommandError, call_command
from django.db import connection, connections, transaction
from django.test import RequestFactory, override_settings
from django.urls import resolve

import coord
import coord.contrib.django as plugin
from coord.contrib.django._connections import close_pools

if (child := os.fork()) == 0:  # the plugin's fork hook must not need the settings
    os._exit(0)
os.waitpid(child, 0)
assert not hasattr(plugin, "missing")

settings.configure(
    BASE_DIR=Path.cwd(),
    TIME_ZONE=None,
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "coord.contrib.django"],
    ROOT_URLCONF="coord.contrib.django.urls",
    DATABASES={name: {"ENGINE": "django.db.backends.sqlite3", "NAME": name} for name in ("default", "other")},
)
django.setup()


async def check_health():
    return True


def an_async_health_check_is_rejected():
    # Inside the plugin's wrapper, it would look like a regular function, and its coroutine like a success.
    with override_settings(COORD={"healthcheck": check_health}), pytest.raises(TypeError, match="healthcheck"):
        plugin.here.start()


def a_project_without_a_time_zone_can_use_cron_expressions():
    plugin.here.schedule("report", "0 2 * * *")(lambda: None)


def the_dashboard_needs_the_authentication_middleware():
    with pytest.raises(coord.ConfigurationError, match="AuthenticationMiddleware"):
        resolve("/").func(RequestFactory().get("/"))


def a_project_without_the_admin_redirects_to_its_login_url():
    request = RequestFactory().get("/")
    request.user = SimpleNamespace(is_authenticated=False)
    assert resolve("/").func(request).url == "/accounts/login/?next=/"
    with override_settings(LOGIN_URL="/sso"), mock.patch("coord.contrib.django.urls.reverse", return_value="/admin"):
        assert resolve("/").func(request).url == "/sso?next=/"


def a_failed_command_restores_the_variables():
    with mock.patch.dict(os.environ, COORD_DATA_DIR="elsewhere"):
        with pytest.raises(CommandError) as caught:
            call_command("coord", "nonsense", stderr=io.StringIO())
        assert (caught.value.returncode, os.environ["COORD_DATA_DIR"]) == (2, "elsewhere")


def a_preloading_master_keeps_only_the_connection_of_an_open_transaction():
    connections["other"].ensure_connection()
    with transaction.atomic():
        close_pools()
        connection.cursor().execute("SELECT 1")
    assert connections["other"].connection is None


def a_transaction_whose_connection_was_closed_keeps_no_lock():
    with transaction.atomic():
        connection.close()
        with plugin.here.lock("closed"):
            pass
        assert not plugin.here.lock("closed").locked()


def a_lock_is_kept_without_the_private_marker_of_test_cases():
    missing = mock.patch("coord.contrib.django._atomic.is_in_test_case", side_effect=coord.ConfigurationError)
    with transaction.atomic(), missing:
        with plugin.here.lock("unmarked"):
            pass
        assert plugin.here.lock("unmarked").locked()


def a_lock_is_released_with_a_warning_without_the_list_of_commit_callbacks():
    with transaction.atomic(), TestCase().assertLogs("coord.django"), mock.patch.dict(vars(connections["default"])):
        del connection.run_on_commit
        with plugin.here.lock("unlisted"):
            pass
        assert not plugin.here.lock("unlisted").locked()


def a_task_that_outlives_its_view_can_use_locks_and_jobs():
    """The task's context refers to the view's thread, to which asgiref can no longer send calls."""
    job = plugin.async_here.once("late", key="1")(check_health)

    async def task():
        loop, tasks = asyncio.get_running_loop(), []
        create_task = loop.create_task
        with mock.patch.object(loop, "create_task", lambda coroutine: tasks.append(create_task(coroutine))):
            async with plugin.async_here.lock("late"):
                pass
        await asyncio.gather(*tasks)  # the check for an open transaction
        return await job()

    failing = mock.Mock(return_value=mock.AsyncMock(side_effect=RuntimeError("CurrentThreadExecutor already quit")))
    with transaction.atomic(), mock.patch("coord.contrib.django._atomic.sync_to_async", failing):
        assert async_to_sync(task)()
    assert failing.call_count == 2


an_async_health_check_is_rejected()
a_project_without_a_time_zone_can_use_cron_expressions()
the_dashboard_needs_the_authentication_middleware()
a_project_without_the_admin_redirects_to_its_login_url()
a_failed_command_restores_the_variables()
a_preloading_master_keeps_only_the_connection_of_an_open_transaction()
a_transaction_whose_connection_was_closed_keeps_no_lock()
a_lock_is_kept_without_the_private_marker_of_test_cases()
a_task_that_outlives_its_view_can_use_locks_and_jobs()
a_lock_is_released_with_a_warning_without_the_list_of_commit_callbacks()  # last, because it warns only once
