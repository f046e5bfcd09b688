"""The entry point for ASGI servers."""

from django.conf import settings

if settings.PLUGINS:
    from coord.contrib.django import get_asgi_application

    application = get_asgi_application()
else:
    from django.core.asgi import get_asgi_application

    from coord.contrib.asgi import Middleware

    application = get_asgi_application()

    from real.contrib.serving.project.jobs import here

    application = Middleware(application, here)
