"""The coordinator. The manifest's COORD_* variables select the deployment. `data_dir` is only for development."""

import logging

import coord

# At level INFO, the log shows which deployment was chosen, and what a new pod waits for.
logging.basicConfig(level=logging.INFO, format="%(asctime)s %(process)d %(levelname)s %(name)s %(message)s")

here = coord.from_env(data_dir="shared")
