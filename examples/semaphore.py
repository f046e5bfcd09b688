"""A semaphore: a lock with several permits limits concurrency across all processes.

Each permit is a numbered slot with its own fencing tokens, so a slot can represent a license, a port or a share of the
work. The workers here are threads. Other processes that use the directory `shared` compete for the same permits.
"""

import threading

import coord

PERMITS = 2


def main() -> None:
    with coord.from_env(data_dir="shared") as here:
        busy: set[int] = set()
        most = 0
        guard = threading.Lock()

        def work(number: int) -> None:
            nonlocal most
            with here.lock("licenses", permits=PERMITS) as hold:
                with guard:
                    assert hold.slot not in busy, "two workers have the same license"
                    busy.add(hold.slot)
                    most = max(most, len(busy))
                print(f"worker {number} works with license {hold.slot}")
                with guard:
                    busy.remove(hold.slot)

        workers = [threading.Thread(target=work, args=(number,)) for number in range(6)]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join()
        print(f"never more than {PERMITS} at a time: {most <= PERMITS}")

        # With blocking=False, acquire() tries once and does not wait.
        lock = here.lock("licenses", permits=PERMITS)
        taken = [here.lock("licenses", permits=PERMITS).acquire(timeout=5) for _ in range(PERMITS)]
        if not lock.acquire(blocking=False):
            print(f"none is free: {lock.describe().why}")
        for hold in taken:
            if hold is not None:
                hold.release()
        print(f"again {PERMITS} are free: {not lock.locked()}")

        # All users of the lock must pass the same number of permits.
        with here.lock("licenses", permits=PERMITS):
            try:
                here.lock("licenses", permits=3).acquire(timeout=5)
            except coord.ConfigurationError as error:
                print(f"refused: {error}")


if __name__ == "__main__":
    main()
