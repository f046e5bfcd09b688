"""A Django project in one file, which counts its requests. It works both as `manage.py` and as a WSGI application."""

import os
import sys

from django.conf import settings
from django.core.management import execute_from_command_line
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, JsonResponse
from django.urls import path

from real.contrib.coordination import here

settings.configure(ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__, SECRET_KEY="of a test")


def count(request: HttpRequest) -> JsonResponse:
    counted = here.config.update("count", lambda count: count + 1, default=0)
    return JsonResponse({"pid": os.getpid(), "count": counted})


urlpatterns = [path("", count)]

if __name__ == "__main__":
    execute_from_command_line(sys.argv)
else:
    application = get_wsgi_application()
    here.start()
