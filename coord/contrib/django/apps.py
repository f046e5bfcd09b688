"""The app that INSTALLED_APPS names."""

from django.apps import AppConfig
from django.utils.module_loading import autodiscover_modules


class CoordConfig(AppConfig):  # type: ignore[misc]
    """Imports the `jobs` module of each installed app, so that a worker knows its jobs before the first request."""

    name = "coord.contrib.django"
    label = "coord_contrib"
    verbose_name = "coord"

    def ready(self) -> None:
        autodiscover_modules("jobs")
