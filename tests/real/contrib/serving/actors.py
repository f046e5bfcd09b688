"""The entry point for Dramatiq."""

import os

import dramatiq
from dramatiq.brokers.stub import StubBroker

import real.contrib.serving.worker  # noqa: F401

dramatiq.set_broker(StubBroker(middleware=None if "DEFAULTS" in os.environ else []))
