"""The entry point for gunicorn."""

from serving.application import here, wsgi  # noqa: F401

here.start()
