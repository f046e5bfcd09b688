"""The module that the server loads."""

import os

from django.core.wsgi import get_wsgi_application

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
application = get_wsgi_application()

from coordination import here  # noqa: E402

import jobs  # noqa: E402, F401 (declares the schedules; it imports models, so Django must be set up first)

here.start()
