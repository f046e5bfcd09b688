"""The entry point for WSGI servers."""

from real.contrib.serving.application import PLUGINS, here, wsgi  # noqa: F401

if PLUGINS:
    from coord.contrib.wsgi import serve

    serve(here)
else:
    here.start()
