"""The entry point for WSGI servers and `runserver`. With the plugin, it migrates the database before jobs start."""

import os
import time

from django.conf import settings
from django.core.management import call_command
from django.db import connections

if settings.PLUGINS:
    from coord.contrib.django import get_wsgi_application, here

    application = get_wsgi_application()
    with here.lock("migrate"):
        time.sleep(1.5)  # more than a period of the job
        call_command("migrate")
    if not os.environ.get("PRELOADS"):  # the plugin closes the connections of a master
        connections.close_all()
else:
    from django.core.wsgi import get_wsgi_application

    application = get_wsgi_application()

    from real.contrib.serving.project.jobs import here

    here.start()
