"""Requests Django's dashboard without the trailing slash, and reads the redirect without following it."""

from unittest.mock import Mock

import django
from django.conf import settings
from django.test import RequestFactory
from django.urls import include, path, resolve

settings.configure(
    BASE_DIR=".",
    COORD={"data_dir": "shared"},
    ROOT_URLCONF="__main__",
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "coord.contrib.django"],
)
django.setup()
urlpatterns = [path("coord", include("coord.contrib.django.urls"))]

request = RequestFactory().get("/coord")
request.user = Mock(get_username=lambda: "ada")
response = resolve("/coord").func(request)
print(response.status_code, response["Location"], response["Content-Type"], response.content)
print("exiting")
