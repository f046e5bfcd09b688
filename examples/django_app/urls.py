"""One view, which returns the result of the last run, whichever worker ran it, and coord's admin page."""

from django.contrib import admin
from django.http import JsonResponse
from django.urls import include, path

from coord.contrib.django import here


def last_run(request):
    return JsonResponse(here.config.get("sessions/cleared", {}))


urlpatterns = [
    path("", last_run),
    path("admin/", admin.site.urls),  # for logging in, and for granting the permissions of coord's admin page
    path("coord", include("coord.contrib.django.urls")),
]
