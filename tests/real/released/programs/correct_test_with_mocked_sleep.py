"""Mocks `time.sleep` around its own retry loop, and keeps the health checks from before the start."""

import json
import time
from unittest import mock

import coord

here = coord.from_env(data_dir="shared")
health = here.health()
print("group:", here.status().group)
with mock.patch("time.sleep") as sleep, here.lock("retries"):
    time.sleep(600)
print("the mock has the application's call:", mock.call(600) in sleep.call_args_list)
print("backend:", json.loads(health.report())["backend"])
print("exiting")
