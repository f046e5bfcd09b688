"""Celery apps whose broker is a directory."""

import os
import uuid
from pathlib import Path
from typing import Any

from celery import Celery
from kombu.transport import TRANSPORT_ALIASES, filesystem


class Channel(filesystem.Channel):
    """Publishes messages atomically. With Kombu's own channel, a consumer can read a partly written file."""

    def _put(self, queue: str, payload: Any, **more: Any) -> None:
        name = uuid.uuid4().hex
        whole = Path(self.data_folder_out)
        # No consumer reads a queue with this name.
        super()._put(f"{name}.new", payload, **more)
        (written,) = whole.glob(f"*.{name}.new.msg")
        os.rename(written, written.with_name(written.name.replace(f"{name}.new", queue)))


class Transport(filesystem.Transport):
    Channel = Channel


TRANSPORT_ALIASES["directory"] = f"{__name__}:Transport"


def app_at(directory: Path, **settings: object) -> Celery:
    broker = directory / "broker"
    broker.mkdir(exist_ok=True)
    app = Celery("jobs")
    app.conf.update(
        broker_url="directory://",
        broker_transport_options={
            "data_folder_in": str(broker),
            "data_folder_out": str(broker),
            "control_folder": str(directory / "control"),
        },
        task_ignore_result=True,
        worker_hijack_root_logger=False,
        **settings,
    )
    return app
