"""The modules that the fork server imports for programs that use Django. None of them reads Django's settings."""

import asgiref.sync  # noqa: F401
import django.core.management
import django.db.backends.sqlite3.base
import django.db.models
import django.urls
import django.utils.log  # noqa: F401

import coord.aio  # noqa: F401
