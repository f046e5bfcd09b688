"""The entry point for `rq worker -c`, which has no plugin, and imports this module only in its long-lived process."""

from serving.application import here

here.start()
