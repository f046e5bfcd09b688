"""Worker processes on one machine, like those of gunicorn or Celery, that together form one member of the group.

The first worker to lock the data directory runs the member, and the other workers attach to it. The example kills that
worker, and another worker takes over. No data is lost, and a lock held by a surviving worker stays held.
"""

import subprocess
import sys

import coord

WORKERS = 4
TIMEOUT = 30.0


def serve() -> None:
    """Run a worker, which handles one command for each line of its stdin."""
    with coord.from_env(data_dir="shared") as here:
        lock = here.lock("nightly")
        for line in sys.stdin:
            if line == "request\n":
                handled = here.config.update("requests", lambda count: count + 1, default=0, timeout=TIMEOUT)
                print(handled, flush=True)
            elif line == "lock\n":
                print(lock.acquire(blocking=False) is not None, flush=True)
            elif line == "locked\n":
                print(lock.locked(), flush=True)
            elif line == "role\n":
                print(here.status().role, flush=True)


class Worker:
    def __init__(self) -> None:
        arguments = [sys.executable, __file__, "worker"]
        self.process = subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def ask(self, what: str) -> str:
        assert self.process.stdin is not None and self.process.stdout is not None
        self.process.stdin.write(f"{what}\n")
        self.process.stdin.flush()
        return self.process.stdout.readline().strip()


def roles(workers: list[Worker]) -> str:
    """Return the workers' roles. One worker leads the single-member group, and the others are its clients."""
    return ", ".join(sorted(worker.ask("role") for worker in workers))


def main() -> None:
    workers = [Worker() for _ in range(WORKERS)]
    try:
        print("four workers:", roles(workers))
        print("handled:", *(worker.ask("request") for worker in workers))
        runs = next(worker for worker in workers if worker.ask("role") != "client")
        others = [worker for worker in workers if worker is not runs]
        print("one of the others takes the lock:", others[0].ask("lock"))

        runs.process.kill()
        print("the one that runs the member is killed")
        print("handled:", *(worker.ask("request") for worker in others))
        print("three workers:", roles(others))
        print("the lock is still held:", others[0].ask("locked"))
    finally:
        for worker in workers:
            # A worker exits when its stdin is closed.
            worker.process.communicate(timeout=TIMEOUT)


if __name__ == "__main__":
    if sys.argv[1:] == ["worker"]:
        serve()
    else:
        main()
