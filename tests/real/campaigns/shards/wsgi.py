"""The application as a WSGI module. It gets no requests, so preloaded workers never call the coordinator."""

from wsgiref.simple_server import demo_app as application  # noqa: F401

from real.campaigns.shards.application import Application

Application().start()
