"""Celery apps whose broker is a folder."""

from __future__ import annotations

import os
import uuid
from pathlib import Path
from typing import Any

from celery import Celery
from kombu.transport import TRANSPORT_ALIASES, filesystem


class Channel(filesystem.Channel):
    """Kombu's own writes into the file that others may take meanwhile: they find half a message, or none."""

    def _put(self, queue: str, payload: Any, **more: Any) -> None:
        name = uuid.uuid4().hex
        whole = Path(self.data_folder_out)
        # Nobody takes a message for a queue of that name.
        super()._put(f"{name}.new", payload, **more)
        (written,) = whole.glob(f"*.{name}.new.msg")
        os.rename(written, written.with_name(written.name.replace(f"{name}.new", queue)))


class Transport(filesystem.Transport):
    Channel = Channel


TRANSPORT_ALIASES["folder"] = f"{__name__}:Transport"


def app_at(folder: Path, **settings: object) -> Celery:
    broker = folder / "broker"
    broker.mkdir(exist_ok=True)
    app = Celery("jobs")
    app.conf.update(
        broker_url="folder://",
        broker_transport_options={
            "data_folder_in": str(broker),
            "data_folder_out": str(broker),
            "control_folder": str(folder / "control"),
        },
        task_ignore_result=True,
        worker_hijack_root_logger=False,
        **settings,
    )
    return app
