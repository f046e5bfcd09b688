"""`real.contrib.flags` in the pool of a Celery worker."""

import json
import os
from pathlib import Path

from real.contrib.broker import app_at
from real.contrib.flags import flags
from support.waiting import until

directory = Path(os.environ["DATA"]).parent
app = app_at(directory)


@app.task(name="report")
def report() -> None:
    until(lambda: flags, "the flag arrives")
    (directory / "new").write_text(json.dumps({"pid": os.getpid(), "flags": flags}))
    (directory / "new").rename(directory / "report")
