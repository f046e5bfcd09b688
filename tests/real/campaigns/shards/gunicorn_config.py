"""gunicorn's configuration. The master loads it before the application, with and without `--preload`."""

import importlib
import json
import os

from real.elastic import pod_system

pod_system.install()
_settings = json.loads(os.environ[pod_system.SETTINGS])
_die_with = importlib.import_module("real.elastic.pod_main").die_with  # imports coord, so it must follow `install`
_die_with(_settings["parent"])

wsgi_app = "real.campaigns.shards.wsgi:application"
bind = f"unix:{_settings['name']}.sock"
control_socket = f"{_settings['name']}.ctl"
workers = _settings["workers"]
preload_app = _settings["open"].get("on_fork") == "attach"


def post_fork(server, worker):
    _die_with(worker.ppid)
