"""The scenarios of the campaign. Each injects faults into a deployment whose four workers are under load."""

import random
import signal
import time
from concurrent.futures import wait
from contextlib import suppress
from functools import partial

import coord
from coord._platform.clock import clock
from real.campaigns.parent import call_all
from real.postgres.campaign_harness import GRANT_WAIT, LARGE
from real.postgres.campaign_servers import SmallDiskPostgres, SteppedPostgres
from support.databases import Postgres
from support.waiting import MAX_WAIT, until

HOUR = 3600
#: The session TTL of a holder that must outlast a fault on a busy machine.
_LONG_TTL = 45.0


def add_worker(deployment, pooled=False, is_older=False):
    worker = deployment.spawn(pooled=pooled, is_older=is_older)
    worker.call("start_load")
    return worker


def recover(deployment):
    """Wait until every worker has held a lock and written a key, and then let the load run."""
    for worker in deployment.alive:
        worker.acquire("recovery")
        worker.call("release", name="recovery")
        worker.call("write")
    time.sleep(5)


def _take_over(successor, name, token):
    assert successor.acquire(name) > token, "the token did not rise"
    successor.call("release", name=name)


def kills(deployment):
    for number in range(6):
        victim, successor = random.sample(deployment.alive, 2)
        token = victim.acquire("kept", ttl=600 if number % 2 else None)
        time.sleep(random.uniform(0, 2))
        victim.kill()
        deployment.faults += 1
        add_worker(deployment, victim.is_pooled, victim.is_older)
        _take_over(successor, "kept", token)


def freezes(deployment):
    for number, victim in enumerate(deployment.alive * 2):
        others = [worker for worker in deployment.alive if worker is not victim]
        token = victim.acquire("kept")
        # PgBouncer's sockets add so much buffer space that the server would not block.
        has_result = number < 4 and not victim.is_pooled
        if has_result:
            deployment.freeze_with_unread_result(victim, others[0])
        else:
            victim.pause()
        deployment.faults += 1
        call_all(others, "write")
        assert not has_result or deployment.blocked_queries(), "the result was read before the others wrote"
        _take_over(random.choice(others), "kept", token)
        victim.link.heal()
        victim.resume()
        assert not victim.call("is_held", name="kept")
        victim.call("release", name="kept")


def cuts(deployment):
    for victim in deployment.alive:
        for way in random.sample(["request", "answer"], 2):
            victim.link.hold(way)
            time.sleep(random.uniform(0.5, 2))
            victim.link.reset()  # a request that was held back reaches the server late
            time.sleep(random.uniform(0, 1))
            victim.link.heal()
            victim.call("write")
        token = victim.acquire("kept")
        victim.link.cut()
        _take_over(random.choice([worker for worker in deployment.alive if worker is not victim]), "kept", token)
        victim.link.heal()
        victim.call("release", name="kept")
        deployment.ask("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'")
        deployment.pooler.kill()
        deployment.pooler.start()
        deployment.faults += 5


def crashes(deployment):
    """The second crash comes while the first still delays grants. The server's default is an asynchronous commit."""
    holder, successor, *_ = deployment.alive
    token = holder.acquire("kept")
    holder.link.cut()
    for crash in (deployment.server.kill, deployment.server.stop):
        successor.call("write")
        crash()
        deployment.server.start()
        deployment.faults += 1
    _take_over(successor, "kept", token)
    holder.link.heal()


def restarts(deployment):
    """Restart the server cleanly and by crashes, once and then four times in a row. The holder must keep its locks."""
    holder = deployment.spawn(session_ttl=_LONG_TTL)
    other = deployment.alive[0]
    locks = {"kept": None, "kept-ttl": 600}
    tokens = {name: holder.acquire(name, ttl=ttl) for name, ttl in locks.items()}
    stop_cleanly = partial(deployment.server.stop, signal.SIGINT)
    for stops in ([stop_cleanly], [deployment.server.kill, stop_cleanly] * 2):
        for stop in stops:
            stop()
            deployment.server.start()
            deployment.faults += 1
            holder.call("write")
        recover(deployment)
        for name in locks:
            assert holder.call("is_held", name=name), f"a restart ended the hold of {name}"
            assert other.call("acquire", name=name, timeout=0) is None, f"a restart freed {name}"
    for name, token in tokens.items():
        assert holder.call("release", name=name)
        _take_over(other, name, token)


def full_disk(deployment):
    holder, writer, *_ = deployment.alive
    token = holder.acquire("kept")
    deployment.server.fill_disk()
    deployment.faults += 1
    for _ in range(100):
        if wait([write := writer.ask("put", key="large", size=LARGE)], 15).not_done:
            break
    else:
        raise AssertionError("the full disk never stopped a write")
    deployment.server.free_disk()
    with suppress(coord.OutcomeUnknown):  # a restart of the server can end the session
        write.result(MAX_WAIT)
    holder.call("release", name="kept")
    _take_over(writer, "kept", token)


def clock_steps(deployment):
    """Step the clocks while a worker holds a plain lock and one with a TTL. It must keep both."""
    holder, locks = deployment.spawn(session_ttl=_LONG_TTL), {"kept": None, "kept-ttl": 600}
    for name, ttl in locks.items():
        holder.acquire(name, ttl=ttl)
    for with_workers in (False, True):
        for newcomer_first in (False, True):
            for offset in (5 * HOUR, -5 * HOUR, 0):
                running, newcomer = deployment.alive, deployment.spawn(connect=False)
                for worker in running if newcomer_first else ():
                    worker.link.hold("request")
                deployment.set_clocks(offset, workers=with_workers)
                deployment.faults += 1
                if not newcomer_first:
                    call_all(running, "write")
                newcomer.call("connect")
                newcomer.call("write")
                for worker in running:
                    worker.link.heal()
                time.sleep(3)
                for name in locks:
                    assert newcomer.call("acquire", name=name, timeout=0) is None, f"a step of {offset} s freed {name}"
                    assert holder.call("is_held", name=name), f"a step of {offset} s ended the lease of {name}"
                newcomer.call("stop")
                newcomer.kill()


def _lose_commits(deployment, save, newcomer_first):
    """Lose a grant whose partitioned holder is still valid. `save` returns a function that loses all later commits."""
    running = deployment.alive
    holder = deployment.spawn(session_ttl=_LONG_TTL)
    holder.call("write")  # the database must keep a record of this TTL
    lose = save()
    successor = deployment.spawn(connect=False) if newcomer_first else running[0]
    time.sleep(3)
    call_all(running, "write")
    token = holder.acquire("kept")
    for worker in [holder, *running] if newcomer_first else [holder]:
        worker.link.cut()
    lose()
    deployment.faults += 1
    if newcomer_first:
        successor.call("connect")
    successor.call("write")
    assert holder.call("is_held", name="kept"), "the fault took so long that the holder's lease had already ended"
    grant = successor.ask("acquire", name="kept")
    time.sleep(3)
    for worker in running:
        worker.link.heal()
    assert grant.result(GRANT_WAIT) > token, "the token did not rise"
    holder.link.heal()


def restore(deployment, newcomer_first=False):
    def save():
        deployment.dump()
        return partial(deployment.restore, "--clean")

    _lose_commits(deployment, save, newcomer_first)


def failover(deployment, newcomer_first=False):
    _lose_commits(deployment, lambda: partial(deployment.fail_over, deployment.add_stale_standby()), newcomer_first)


def two_primaries(deployment):
    """Promote a standby while the old primary keeps its workers.

    Each side is then a correct group, and both grant the same lock. The new primary's tokens are higher, so fencing
    rejects the old side. The old side's writes are lost when its workers move to the new primary.
    """
    old, standby, began = deployment.alive, deployment.add_stale_standby(), clock()
    old[0].acquire("kept")
    deployment.promote(standby)
    deployment.faults += 1
    new = [add_worker(deployment) for _ in range(2)]
    token = new[0].acquire("kept")
    assert old[0].call("is_held", name="kept"), "the old primary's holder was expected to stay valid"
    time.sleep(10)
    old[0].call("release", name="kept")
    assert old[1].acquire("kept") < token, "the old primary granted a token that fencing would accept"
    old[1].call("release", name="kept")
    key = old[0].call("write")
    call_all(old, "stop_load")
    deployment.split = began, clock(), {worker.name for worker in old}
    deployment.fail_over(standby)
    until(lambda: key not in old[0].call("entries"), "the old side adopts the new primary's state")
    assert old[0].call("acquire", name="kept", timeout=0) is None
    assert new[0].call("is_held", name="kept"), "the old side's return ended a lease on the new primary"
    call_all(old, "start_load")


#: Each commit takes 30 ms, so that the workers' appends often share one.
_SlowPostgres = partial(Postgres, fsync="on", commit_delay=30_000, commit_siblings=0)

#: By name: the scenario, and its server.
SCENARIOS = {
    "kills": (kills, _SlowPostgres),
    "freezes": (freezes, Postgres),
    "cuts": (cuts, _SlowPostgres),
    "crashes": (crashes, partial(_SlowPostgres, synchronous_commit="off", wal_writer_delay="10s")),
    "restarts": (restarts, Postgres),
    "full-disk": (full_disk, SmallDiskPostgres),
    "clock-steps": (clock_steps, SteppedPostgres),
    "restore": (restore, _SlowPostgres),
    "restore-newcomer": (partial(restore, newcomer_first=True), Postgres),
    "failover": (failover, _SlowPostgres),
    "failover-newcomer": (partial(failover, newcomer_first=True), _SlowPostgres),
    "two-primaries": (two_primaries, Postgres),
}
SCENARIOS |= {f"previous-{name}": SCENARIOS[name] for name in ("kills", "crashes", "restore", "failover-newcomer")}
