"""Declares the permissions of the dashboard. Django creates them after a migration, if auth is installed.

The app has no migrations package, so it adds no table and no pending migration.
"""

from typing import Any

from django.db import models


class _NoRows(models.Manager):  # type: ignore[misc]
    """Keeps commands such as dumpdata from querying the missing table."""

    def get_queryset(self) -> Any:
        return super().get_queryset().none()


class Dashboard(models.Model):  # type: ignore[misc]
    id = models.AutoField(primary_key=True)
    objects = _NoRows()

    class Meta:
        managed = False
        base_manager_name = "objects"
        default_permissions = ()
        permissions = (
            ("view_dashboard", "Can view coord's admin page, including tracebacks"),
            ("operate_jobs", "Can pause, resume, run and cancel jobs"),
            ("edit_settings", "Can view and edit settings"),
        )
