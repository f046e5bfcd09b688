"""A child that is forked inside a transaction block must not use its connections, however it leaves the block."""

import os
import sys
import warnings
from unittest.mock import Mock

import coord

warnings.simplefilter("ignore", DeprecationWarning)  # Python warns if a process with threads forks
here = coord.open(data_dir=sys.argv[1], on_fork=sys.argv[2])
ENDS = {
    "exit": (lambda tx: sys.exit(), SystemExit),
    "go on": (lambda tx: None, coord.ForkedError),
    "rollback": (lambda tx: tx.rollback(), coord.ForkedError),
    "enlist": (lambda tx: tx.enlist(resource, name="again", mode="best effort"), coord.ForkedError),
}
for key, (end, expected) in ENDS.items():
    resource, raised, child = Mock(["commit", "rollback"]), None, None
    try:
        with here.transaction() as tx:
            tx.enlist(resource, name="one", mode="best effort")
            tx.put(key, 1)
            if child := os.fork():
                assert os.waitpid(child, 0)[1] == 0, key
            else:
                end(tx)
    except BaseException as error:
        if child != 0:
            raise
        raised = type(error)
    if child == 0:
        os._exit(raised is not expected or bool(resource.method_calls))
    assert (resource.commit.call_count, here.config[key]) == (1, 1)
here.stop()
