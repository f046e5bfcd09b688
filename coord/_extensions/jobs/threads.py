"""Starts the short-lived threads of jobs and schedules."""

from contextlib import closing

from coord._client.loop import Loop
from coord._concurrency.threads import Task


def start_thread(loop: Loop, name: str, work: Task) -> None:
    """Run `work` on a new thread. At the process's thread limit, the loop repeats the start until it succeeds."""
    thread = loop.executor(name)

    def run() -> None:
        with closing(thread):
            work()

    thread.run(run)
