"""Decorators that prevent a job from running twice at the same time.

The example uses a single-member group, so it needs no setup. In a larger group, every process would start the job, for
example from its own cron schedule.
"""

from __future__ import annotations

import threading

import coord


def main() -> None:
    with coord.Node() as node:
        begun, go_on = threading.Event(), threading.Event()

        # on_busy="skip": a concurrent call does nothing. The function receives the hold if it has a `hold` parameter.
        @node.locked("reports/nightly", on_busy="skip")
        def make_report(day: str, *, hold: coord.Hold) -> str:
            print(f"reporting on {day}; fencing token {'is there' if hold.token else 'is missing'}")
            begun.set()
            assert go_on.wait(10)
            # Before a step that must not run twice, check that the lock is still held and has enough time left.
            hold.check(min_remaining=1.0)
            return f"report on {day}"

        first = threading.Thread(target=lambda: print("made:", make_report("monday")))
        first.start()
        assert begun.wait(10)
        print("a second one at the same time:", make_report("monday"))

        # on_busy="raise": a concurrent call raises LockTimeout when its timeout expires.
        @node.locked("reports/nightly", timeout=0.1, on_busy="raise")
        def delete_reports() -> None:
            print("deleted")

        try:
            delete_reports()
        except coord.LockTimeout as error:
            print(f"refused: {error}")

        # By default, a concurrent call waits for the lock.
        @node.locked("reports/nightly", timeout=10)
        def send_reports() -> None:
            print("sent, after the report was made")

        go_on.set()
        first.join()
        send_reports()

        # leader_only runs the function only in the elected leader. In other processes, a call does nothing.
        @node.leader_only("scheduler")
        def schedule() -> str:
            return "scheduled"

        with node.election("scheduler").lead(timeout=10):
            print("the leader:", schedule())


if __name__ == "__main__":
    main()
