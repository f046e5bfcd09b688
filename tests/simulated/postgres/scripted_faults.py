"""Faults that need exact timing. Each scenario passes on the real engine, and catches at least one mutant."""

from collections.abc import Callable

from coord._backends.postgres.body import decode
from coord._client.lock_request import GRANTED
from simulated.postgres.invariants import require
from simulated.postgres.virtual_group import Group

SCENARIOS: dict[str, Callable[[Group], None]] = {}
#: The longest gate after one failover, and a margin.
_GATE_SECONDS = 13


def scenario(function: Callable[[Group], None]) -> Callable[[Group], None]:
    SCENARIOS[function.__name__] = function
    return function


@scenario
def failover_loses_a_grant(group: Group) -> None:
    """No reachable process has seen the lost rows, so only the server can reveal the loss."""
    holder, other = group.start(), group.start()
    other.freeze(3)
    group.run(2)
    group.hold(holder)
    holder.freeze(1000)
    group.database.fail_over(lost=1, hidden=True)
    group.run(1)
    group.hold(other, within=_GATE_SECONDS)


@scenario
def failover_loses_writes_that_a_frozen_process_saw(group: Group) -> None:
    """The frozen process has seen two epochs, and the new history has only one."""
    ahead = group.start()
    group.run(5)
    for _ in range(2):
        group.database.fail_over()
        group.run(3)
        group.answer(ahead.put("key"))
    ahead.freeze(5)
    group.database.fail_over(lost=8)
    other = group.start()
    group.run(8)
    group.answer(other.put("key"))
    group.answer(ahead.read())


@scenario
def partitioned_holder(group: Group) -> None:
    """The holder cannot reach the server, so it does not learn that its session has expired."""
    holder, other = group.start(), group.start()
    group.hold(holder)
    holder.link.blocked_until = group.timeline.now + 30
    group.hold(other, within=12)
    group.run(30)


@scenario
def renewals_cannot_reach_the_log(group: Group) -> None:
    """The server answers the holder, but rejects its rows."""
    holder, other = group.start(), group.start()
    group.hold(holder)
    send = holder.link.send
    holder.link.send = lambda request: send(request._replace(body=b""))
    group.run(8.5)
    holder.freeze(1000)
    group.hold(other, within=3)


@scenario
def expiry_is_overtaken_by_a_renewal(group: Group) -> None:
    holder, other = group.start(), group.start()
    group.hold(holder)
    holder.freeze(12)
    waiting = other.acquire("lock")
    send, delayed = other.link.send, []

    def send_slowly(request):
        if not delayed and request.body and decode(0, request.body).silent:
            delayed.append(request)
            other.link.blocked_until = group.timeline.now + 1
            holder.thaw()
        send(request)

    other.link.send = send_slowly
    group.run(14)
    require(delayed, "scenario", "the expiry was never sent")
    require(not waiting.outcome, "early expiry", "the renewed session has ended")


@scenario
def server_clock_steps_forward(group: Group) -> None:
    holder, other = group.start(), group.start()
    group.run(2)
    group.hold(holder, ttl=30)
    holder.freeze(1000)
    group.database.clock_offset += 3600
    group.hold(other, within=12)


@scenario
def all_clocks_step_before_a_process_starts(group: Group) -> None:
    holder = group.start()
    group.hold(holder, ttl=30)
    holder.freeze(1000)
    group.database.clock_offset += 3600
    other = group.spawn()
    other.clock_offset += 3600
    group.hold(other, within=12)


@scenario
def server_clock_steps_after_a_slow_request(group: Group) -> None:
    """The rows of a third process have already counted the time that the request took."""
    holder, other, third = [group.start() for _ in range(3)]
    group.hold(third, "busy")  # so that it appends a row every second
    group.run(2)
    group.hold(holder, ttl=6)
    holder.freeze(1000)
    waiting = other.acquire("lock")
    group.run(0.1)
    other.link.blocked_until = group.timeline.now + 2.5
    group.answer(other.put("key"))
    group.database.clock_offset += 2
    group.until(lambda: waiting.outcome == GRANTED, 12, "the TTL to end")


@scenario
def server_clock_steps_back_and_forth(group: Group) -> None:
    holder, first, second = group.start(), group.start(), group.start()
    group.run(2)
    group.answer(second.put("key"))
    second.freeze(0.95)
    group.run(0.9)
    group.hold(holder, ttl=3)
    holder.freeze(1000)
    group.database.clock_offset -= 0.85
    group.answer(first.put("key"))
    group.database.clock_offset += 0.85
    group.hold(second, within=12)


@scenario
def server_clock_creeps_forward(group: Group) -> None:
    """Each step is smaller than a plausible network delay."""
    holder, other = group.start(), group.start()
    group.run(2)
    group.hold(holder, ttl=8)
    holder.freeze(1000)
    waiting = other.acquire("lock")
    for _ in range(12):
        group.database.clock_offset += 0.08
        group.run(1)
    require(waiting.outcome == GRANTED, "stuck", "the TTL has not ended")


@scenario
def grant_shares_the_sync_of_an_earlier_request(group: Group) -> None:
    """The lock's TTL must not count the time for which the earlier request has waited."""
    holder, first, other = [group.start() for _ in range(3)]
    group.run(2)
    holder.freeze(1)
    other.freeze(2)
    group.run(0.1)
    group.database.locked_until = group.timeline.now + 1.5
    first.put("key")
    group.run(0.85)
    group.hold(holder, ttl=4, within=2)
    holder.freeze(1000)
    first.kill()
    group.hold(other, within=12)


@scenario
def abandoned_offer_follows_a_later_write(group: Group) -> None:
    """The server's clock steps back, so that the offer seems to be made while another append waits."""
    writer, other = group.start(), group.start()
    database = group.database
    database.locked_until = group.timeline.now + 2.1
    group.answer(writer.put("key"))
    offer = database.tables.offers[0]
    group.answer(writer.put("key"))
    latest = writer.engine.machine.store.value("key")
    database.clock_offset -= (database.wall() - offer.arrival) / 1e9 + 1.2
    database.locked_until = group.timeline.now + 1.5
    group.answer(other.put("other"))
    require(offer.body in [row.body for row in database.tables.log], "scenario", "the offer was not appended")
    require(other.engine.machine.store.value("key") == latest, "duplicated write", "the older value is back")


@scenario
def offer_follows_a_lost_row(group: Group) -> None:
    """The writer has not noticed the failover, and another process has already begun the epoch."""
    writer, other = group.start(), group.start()
    group.run(2)
    group.answer(writer.put("key"))
    group.run(0.1)
    writer.freeze(1000)
    group.database.fail_over(lost=1, hidden=True)
    group.answer(other.put("other"))
    group.database.locked_until = group.timeline.now + 1
    other.put("other")
    group.run(0.1)
    written = writer.put("key")
    writer.thaw()
    group.answer(written)


@scenario
def script_finds_a_dead_holder(group: Group) -> None:
    holder = group.start()
    group.hold(holder, delay=10)
    group.answer(holder.put("key", ttl=30))
    holder.kill()
    group.run(60)
    script = group.start()
    require(script.engine.machine.store.get("key") is None, "stuck", "the key has not expired")
    group.hold(script, wait=False, within=10)


@scenario
def brief_scripts_time_a_dead_holder_together(group: Group) -> None:
    holder = group.start()
    group.hold(holder)
    holder.kill()
    for _ in range(6):
        group.run(60)
        script = group.start()
        group.run(2)
        script.stop()
    group.hold(group.start(), within=0.1)


@scenario
def idle_worker(group: Group) -> None:
    worker = group.start()
    group.hold(worker)
    group.run(5)
    before = worker.link.requests
    group.run(30)
    require(worker.link.requests - before <= 61, "idle load", f"{worker.link.requests - before} requests in 30 s")
