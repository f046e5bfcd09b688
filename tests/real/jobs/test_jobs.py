"""Jobs in real processes: every period is completed, even if the worker that runs it is killed at a random moment.

COORD_JOB_KILLS=200 runs the long version.
"""

import os
import random
import time
from pathlib import Path

import coord
from coord._extensions.jobs.once import records
from support.waiting import until

KILLS = int(os.environ.get("COORD_JOB_KILLS", "12"))
#: The range of seconds from the start of a run to the kill, which covers the time before, during and after the work.
MOMENTS = (0.0, 0.04)
WORKER = Path(__file__).parent / "programs/job_worker.py"


def test_each_period_is_completed_once_although_its_worker_is_killed(harness) -> None:
    def pids(kind: str, key: str) -> list[int]:
        return [event.pid for event in harness.journal.events(kind) if event.value == key]

    host = harness.host("a")
    for _ in range(3):
        host.start(WORKER, host.data_dir, forked=True)
    rng = random.Random(KILLS)
    with coord.open(data_dir=host.data_dir, registry=None) as here:
        watch = here.config.watch("coord/once/job/", conflate=False)
        for number in range(KILLS):
            key = here.config["period"] = f"{number:04}"
            until(lambda key=key: pids("start", key), f"a worker starts {key}")
            first = pids("start", key)[0]
            (victim,) = [worker for worker in host.programs if worker.pid == first and worker.is_running]
            time.sleep(rng.uniform(*MOMENTS))
            victim.kill()
            host.start(WORKER, host.data_dir, forked=True)
            until(
                lambda key=key: any(run.state == "done" for run in records(here.config, "job") if run.key == key), key
            )
            assert pids("end", key), "the period is recorded as done, but no run finished"
        states: dict[str, list[tuple[str, int]]] = {}
        while (event := watch.take()) is not None:
            if event.value is not None and (recorded := (event.value["state"], event.value["ended"])):
                seen = states.setdefault(event.key, [])
                seen += [recorded] if recorded not in seen else []
        done = [[state for state, _ in seen].count("done") for seen in states.values()]
        assert max(done) <= 1, "a period was recorded as done twice"
    assert done == [1] * KILLS
