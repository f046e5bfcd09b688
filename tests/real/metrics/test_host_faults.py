"""The metrics of `coord.open` when a worker is killed or paused, or the metrics files are damaged."""

from pathlib import Path

import pytest

from real.metrics.host import MEMBER_UP, new_host, work_done
from support.exposition import await_values


def busy(count):
    """Return the gauges of `count` workers after `ScrapedWorker.become_busy`."""
    return {
        "coord_election_is_leader{name=cron}": count,
        "coord_named_lock_holders{name=busy}": count,
        "coord_named_lock_waiters{name=busy}": count,
        "coord_job_running{name=endless}": count,
        "coord_locks_held": 3 * count,
    }


@pytest.mark.parametrize("killed", [True, False], ids=["killed", "paused"])
def test_the_gauges_of_a_killed_or_paused_worker_drop_and_its_counters_stay(killed):
    # A paused worker counts until its session expires.
    with new_host({} if killed else {"session_ttl": 5.0}) as host:
        (observer,), (victim,) = host.start(), host.start()
        victim.call("become_busy")
        before = await_values(observer.scrape, busy(1))
        if killed:
            victim.kill()
        else:
            victim.pause()
        page = await_values(observer.scrape, busy(0) | {"coord_named_lock_oldest_hold_seconds{name=busy}": 0})
        assert page.decreases(before) == {}


def test_a_scrape_returns_while_the_member_is_paused():
    with new_host() as host:
        (member,), (observer,) = host.start(), host.start()
        observer.call("work", rounds=1)
        before = await_values(observer.scrape, MEMBER_UP | work_done(1))
        member.pause()
        page = await_values(observer.scrape, work_done(1) | {"coord_up": 0, "coord_raft_is_leader": None})
        assert page.decreases(before) == {}
        member.resume()
        await_values(observer.scrape, MEMBER_UP | work_done(1))


def test_a_full_disk_delays_the_counts_of_a_worker():
    with new_host() as host:
        (observer,), (worker,) = host.start(), host.start()
        worker.call("work", rounds=1)
        before = await_values(observer.scrape, work_done(1))
        worker.call("fill_disk")
        worker.call("work", rounds=1)
        observer.call("work", rounds=1)
        assert await_values(observer.scrape, work_done(2)).decreases(before) == {}
        assert worker.scrape().decreases(before) == {}
        worker.call("free_disk")
        await_values(observer.scrape, work_done(3))


DAMAGES = [Path.unlink, lambda path: path.write_bytes(b""), lambda path: path.write_bytes(bytes(range(256)) * 1024)]


def test_deleted_or_damaged_files_are_written_again():
    with new_host() as host:
        workers = host.start(2)
        await_values(workers[0].scrape, MEMBER_UP)
        for number, damage in enumerate(DAMAGES, start=1):
            assert host.files()
            for path in host.files():
                damage(path)
            for worker in workers:
                assert "coord_up" in worker.scrape()
                worker.call("hold_each", names=[f"lock-{number}"])
            # The earlier counts by name are lost with the table of names.
            holds = {f"coord_named_lock_hold_seconds_count{{name=lock-{number}}}": 2}
            for worker in workers:
                await_values(worker.scrape, MEMBER_UP | holds | {"coord_lock_hold_seconds_count": 2 * number})
        assert "Traceback" not in host.tails()
