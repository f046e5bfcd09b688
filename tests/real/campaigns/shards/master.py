"""A master process that forks workers. Like gunicorn, it adds one at SIGTTIN. Unlike gunicorn, it replaces none."""

import os
import signal

from real.campaigns.shards.application import Application
from real.elastic.pod_main import die_with

_SIGNALS = signal.SIGTERM, signal.SIGCHLD, signal.SIGTTIN


def main() -> None:
    application = Application()
    die_with(application.settings["parent"])
    signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
    os.environ["COORD_SERVE"] = "0"
    if application.preloaded:
        application.start()
    master, workers = os.getpid(), set()
    missing, stopping = application.settings["workers"], False
    while workers or not stopping:
        for _ in range(missing):
            if (pid := os.fork()) == 0:
                die_with(master)
                os.environ["COORD_SERVE"] = "1"
                if not application.preloaded:
                    application.start()
                signal.sigwait([signal.SIGTERM])
                return
            workers.add(pid)
        received = signal.sigwait(_SIGNALS)
        missing = int(received == signal.SIGTTIN)
        if received == signal.SIGTERM:
            stopping = True
            for pid in workers:
                os.kill(pid, signal.SIGTERM)
        workers = {pid for pid in workers if not os.waitpid(pid, os.WNOHANG)[0]}
