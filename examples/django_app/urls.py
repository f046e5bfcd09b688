"""One view, which returns the result of the last run, whichever worker ran it."""

from django.http import JsonResponse
from django.urls import path

from coord.contrib.django import here


def last_run(request):
    return JsonResponse(here.config.get("sessions/cleared", {}))


urlpatterns = [path("", last_run)]
