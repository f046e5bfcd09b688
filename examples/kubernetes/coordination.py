"""The coordinator. The call is the same in every pod."""

import logging
import os

import coord

# Configure logging first, so that the log shows what a new pod waits for.
logging.basicConfig(level=logging.INFO, format="%(asctime)s %(process)d %(levelname)s %(name)s %(message)s")

here = coord.open(
    data_dir=os.environ["STATE_DIRECTORY"],
    seeds="dns+tcp://orders-coord:7400",  # the headless Service
    voters=3,
    expect=1,  # the first pod may bootstrap the group, because a rollout starts only one pod at a time
    on_majority_lost="recover",  # prefer losing the latest writes to waiting for an operator
    keys=coord.Keys(os.environ["COORD_SECRET"]),
    group="orders",
    metrics="0.0.0.0:9464",
    on_fork="attach",
)
