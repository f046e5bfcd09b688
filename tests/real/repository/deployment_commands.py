"""The commands and settings with which the programs of docs/guides/deployment.md start."""

from __future__ import annotations

from support.pages import blocks, read

PAGE = read("deployment")

UVICORN, GUNICORN, WORKER, LOCAL_COMMANDS, REMOTE_COMMAND = blocks(PAGE, "sh")

SETTINGS = """
import os
BASE_DIR = os.getcwd()
INSTALLED_APPS = ["django.contrib.sessions", "coord.contrib.django", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}}
"""
