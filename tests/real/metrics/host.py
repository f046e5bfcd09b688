"""The workers of one machine, as real processes whose registries can be scraped."""

import tempfile
from contextlib import contextmanager
from pathlib import Path

from real.opening.harness import SMALL, HostProcess, ManyProcesses
from support.exposition import Page

MEMBER_UP = {"coord_up": 1, "coord_raft_is_leader": 1}


class ScrapedProcess(HostProcess):
    def __init__(self, *arguments, gevent=False, **settings):
        super().__init__(*arguments, **settings)
        self.script = Path(__file__).with_name("host_worker.py")
        if gevent:
            self.prefix = ["sh", "-c", 'exec "$0" -m gevent.monkey "$@"']

    def scrape(self, node=None):
        return Page(self.call("scrape"), node)


class Host(ManyProcesses):
    process_class = ScrapedProcess

    def files(self):
        return sorted(self.data.glob("metrics-*"))


@contextmanager
def new_host(options=None, name="a", **settings):
    """Yield a host without workers, in a directory whose path is short enough for Unix sockets."""
    with (
        tempfile.TemporaryDirectory(prefix="coord") as directory,
        Host(Path(directory), SMALL | (options or {}), name=name, **settings) as host,
    ):
        yield host


def work_done(rounds):
    """Return the values of a page after `rounds` rounds of `host_worker.ScrapedWorker.work`."""
    return {
        "coord_named_lock_hold_seconds_count{name=orders}": rounds,
        "coord_named_lock_holders{name=orders}": 0,
        "coord_job_runs_total{name=report,result=succeeded}": rounds,
        "coord_job_running{name=report}": 0,
        "coord_jobs_total{result=ran}": rounds,
        "coord_lock_hold_seconds_count": 2 * rounds,
        "coord_lock_hold_seconds_bucket{le=+Inf}": 2 * rounds,
    }
