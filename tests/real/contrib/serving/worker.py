"""The entry point for `rq worker -c` and Dramatiq, which have no plugin and import it only in long-lived processes."""

import os

from redis.client import PubSub

from real.contrib.serving.application import here

# At shutdown, RQ joins its subscriber thread, which may miss the wake-up and then sleeps for its whole interval.
if "DEFAULTS" not in os.environ:
    run_in_thread = PubSub.run_in_thread
    PubSub.run_in_thread = lambda self, **options: run_in_thread(self, **options | {"sleep_time": 0.1})

here.start()
