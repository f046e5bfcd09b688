"""The timeouts of `owners` and `close` cover all items together."""

import pytest

import coord
from coord._logs import logs
from simulated.shards.deployment import Deployment


def test_owners_returns_within_its_timeout():
    with Deployment(count=64, members=1) as deployment:
        (worker,) = deployment.start(1)
        shards = deployment.observer.shards("mail", count=64)
        assert shards.owners() == dict.fromkeys(range(64), worker.name)
        started = deployment.now
        shards.owners()
        timeout, started = 0.75 * (deployment.now - started), deployment.now
        with pytest.raises(coord.Unavailable):
            shards.owners(timeout=timeout)  # enough for each query, but not for all
        assert deployment.now - started == pytest.approx(timeout, rel=0.1)


def test_close_logs_each_stuck_function_with_the_total_time_waited(caplog):
    with Deployment(count=3, members=1, stop_timeout=2) as deployment:
        (worker,) = deployment.start(1, linger=lambda item: 10)
        results = []
        worker.process.spawn(lambda: results.append(worker.shards.close()))
        deployment.run(2.1)
        assert results == [False]
    logs.flush(60)
    for item in range(3):
        assert f"the work of shard 'shard:mail/{item}' did not stop within 2 s" in caplog.text
