"""Decorators that prevent a job from running twice at the same time.

Threads make the concurrent calls here. The lock also excludes every other process that uses the directory `shared`.
"""

import threading

import coord


def main() -> None:
    with coord.from_env(data_dir="shared") as here:
        started = threading.Event()
        may_finish = threading.Event()

        # on_busy="skip": a concurrent call does nothing. The function receives the hold if it has a `hold` parameter.
        @here.locked("reports/nightly", on_busy="skip")
        def make_report(day: str, *, hold: coord.Hold) -> str:
            print(f"reporting on {day}; fencing token {'is there' if hold.token else 'is missing'}")
            started.set()
            assert may_finish.wait(10)
            # Before a step that must not run twice, check that the lock is still held and has enough time left.
            # A pause can still follow the check. lock.py shows how to reject a late write.
            hold.check(min_remaining=1.0)
            return f"report on {day}"

        first = threading.Thread(target=lambda: print("made:", make_report("monday")))
        first.start()
        assert started.wait(10)
        print("a second one at the same time:", make_report("monday"))

        # on_busy="raise": a concurrent call raises LockTimeout when its timeout expires.
        @here.locked("reports/nightly", timeout=0.1, on_busy="raise")
        def delete_reports() -> None:
            print("deleted")

        try:
            delete_reports()
        except coord.LockTimeout as error:
            print(f"refused: {error}")

        # By default, a concurrent call waits for the lock.
        @here.locked("reports/nightly", timeout=10)
        def send_reports() -> None:
            print("sent, after the report was made")

        may_finish.set()
        first.join()
        send_reports()

        # leader_only runs the function only in the elected leader. In other processes, a call does nothing.
        @here.leader_only("scheduler")
        def schedule() -> str:
            return "scheduled"

        with here.election("scheduler").lead(timeout=10):
            print("the leader:", schedule())


if __name__ == "__main__":
    main()
