"""A Django project that starts the coordinator in every command. It is also its own settings and URL module."""

import os
import sys

from django.conf import settings
from django.core.management import execute_from_command_line

from serving.application import here, note

urlpatterns = []

if __name__ == "__main__":
    settings.configure(ROOT_URLCONF="__main__", DEBUG=True, SECRET_KEY="test")
    here.start()
    if os.environ.get("RUN_MAIN"):
        note("worker")
    execute_from_command_line(sys.argv)
