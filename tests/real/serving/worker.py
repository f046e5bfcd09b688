"""The entry point for Granian and `rq worker -c`, which import it only in their long-lived processes."""

from serving.application import here, note, wsgi  # noqa: F401

here.start()
note("worker")
