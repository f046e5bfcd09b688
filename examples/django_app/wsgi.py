"""The module that the server loads. Commands and tests do not load it, so they run no scheduled jobs."""

import os

from django.core.management import call_command
from django.db import connections

from coord.contrib.django import get_wsgi_application

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
application = get_wsgi_application()  # jobs start once this module has been loaded

from coord.contrib.django import here  # noqa: E402 (it reads the settings)

with here.lock("migrate"):  # one worker at a time, so the others find nothing left to do
    call_command("migrate")
connections.close_all()  # or this thread would keep a connection of the pool
