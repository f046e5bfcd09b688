"""Typical use of the public API. mypy checks this file with the source, and nothing runs it.

A line that ignores an error is a mistake that mypy must report, because strict mode rejects an unused comment.
"""

import asyncio
from collections.abc import Generator
from datetime import UTC, datetime, timedelta
from typing import assert_type
from zoneinfo import ZoneInfo

import coord
import coord.aio

MINUTE = timedelta(minutes=1)
NOW = datetime.now(UTC)

options = coord.Options(session_ttl=MINUTE, heartbeat=0.1, election_timeout=(timedelta(seconds=1), 2))
assert_type(options.session_ttl, float)
assert_type(options.election_timeout, tuple[float, float])
coord.Options(session_ttl="1m")  # type: ignore[arg-type]
here = coord.open(data_dir="data", options=options, timeout=MINUTE)
there = coord.aio.open(data_dir="data")


def locks() -> None:
    lock = here.lock("x", timeout=MINUTE, ttl=MINUTE)
    assert_type(lock.timeout, float | None)
    assert_type(lock.acquire(), coord.Hold)
    assert_type(lock.acquire(timeout=MINUTE), coord.Hold | None)
    assert_type(lock.acquire(timeout=None), coord.Hold | None)
    assert_type(lock.acquire(blocking=False), coord.Hold | None)
    with lock as hold:
        hold.check(MINUTE)
    here.default_timeout = MINUTE
    assert_type(here.default_timeout, float)
    here.config.put("k", here.config.get("k", 0) + 1, ttl=MINUTE)
    here.get("k")  # type: ignore[attr-defined]
    assert_type(here.health().why_not_ready(), str)
    here.health().ready()  # type: ignore[attr-defined]
    there.health().ready()  # type: ignore[attr-defined]


def increment(value: int) -> int:
    return value + 1


async def increment_async(value: int) -> int:
    return value + 1


def updated() -> int:
    assert_type(here.config.update("k", increment), int)
    assert_type(here.register("r").update(increment), int)
    return here.config.update("k", lambda value: int(value) + 1, default=0)


async def updated_async() -> int:
    assert_type(await there.config.update("k", increment), int)
    assert_type(await there.config.update("k", increment_async), int)
    assert_type(await there.register("r").update(increment), int)
    assert_type(await there.register("r").update(increment_async), int)
    return await there.config.update("k", lambda value: int(value) + 1, default=0)


@here.locked("x")
def plain(customer: int, dry_run: bool = False) -> str:
    return ""


@here.locked(lambda customer: f"customer/{customer}", on_busy="skip")
def skipping(customer: int) -> str:
    return ""


@here.locked("x")
def hold_first(hold: coord.Hold, customer: int) -> str:
    return ""


@here.locked("x", on_busy="raise")
def hold_last(customer: int, hold: coord.Hold) -> str:
    return ""


@here.locked("x")
def hold_by_keyword(customer: int, *, hold: coord.Hold) -> str:
    return ""


@here.leader_only("x")
def maybe_leading(customer: int, leadership: coord.Leadership) -> str:
    return ""


@here.leader_only("x")
def leadership_first(leadership: coord.Leadership, customer: int) -> str:
    return ""


@here.leader_only("x")
def given_a_hold(hold: coord.Hold, customer: int) -> str:
    return ""


@here.leader_only("x", otherwise="raise")
def leading(customer: int) -> str:
    return ""


@here.once("x", key="k")
def send(customer: str) -> int:
    return 0


@here.once("x", key="k")
def send_for(customer: str, key: str) -> int:
    return 0


@here.schedule("x", MINUTE, tz=ZoneInfo("Europe/Berlin"))
def report(due: datetime, hold: coord.Hold) -> int:
    return 0


@here.schedule("y", "@daily", tz=UTC)
def tidy() -> None:
    pass


@here.on_leader
def elected() -> Generator[int]:
    yield 0


@here.election("x").on_elected
def elected_with(leadership: coord.Leadership) -> int:
    return 0


@here.shards("x", count=4).on_assigned
def consume(shard: coord.Shard) -> int:
    return 0


class Billing:
    @here.locked("x")
    def charge(self, customer: int) -> str:
        return ""

    @here.locked("x")
    def fenced(self, customer: int, hold: coord.Hold) -> str:
        return ""

    @here.locked("x")
    def hold_first(self, hold: coord.Hold, customer: int) -> str:
        return ""

    @there.leader_only("x")
    async def leadership_first(self, leadership: coord.Leadership, customer: int) -> str:
        return ""

    @here.once("x", key="k")
    def bill(self, customer: int) -> str:
        return ""

    @here.once("x", key="k")
    def bill_for(self, customer: int, key: str) -> str:
        return ""

    @classmethod
    @here.once("x", key="k")
    def of_class(cls, customer: int) -> str:
        return ""

    @staticmethod
    @here.once("x", key="k")
    def static(customer: int) -> str:
        return ""

    @there.once("x", key="k")
    async def bill_async(self, customer: int) -> str:
        return ""


def decorated(billing: Billing, leadership: coord.Leadership, shard: coord.Shard) -> list[coord.Job]:
    assert_type(plain(customer=7, dry_run=True), str)
    plain("7")  # type: ignore[arg-type]
    assert_type(skipping(7), str | None)
    assert_type(hold_first(7), str)
    hold_first("7")  # type: ignore[arg-type]
    assert_type(hold_last(customer=7), str)
    assert_type(hold_by_keyword(7), str)
    assert_type(maybe_leading(7), str | None)
    assert_type(leading(7), str)
    assert_type(leadership_first(customer=7), str | None)
    leadership_first("7")  # type: ignore[arg-type]
    assert_type(given_a_hold(here.lock("x").acquire(), 7), str | None)
    assert_type(billing.hold_first(customer=7), str)
    billing.hold_first("7")  # type: ignore[arg-type]
    assert_type(send("a"), int | None)
    send(7)  # type: ignore[call-overload]
    assert_type(send.run("a", key="2026"), coord.JobRun)
    assert_type(send_for("a"), int | None)
    assert_type(report(), int | None)
    assert_type(report(due=NOW), int | None)
    tidy.run(due=NOW)
    tidy.pause(MINUTE)
    assert_type(elected(), Generator[int])
    assert_type(elected_with(leadership), int)
    assert_type(consume(shard), int)
    assert_type(billing.charge(7), str)
    billing.charge("7")  # type: ignore[arg-type]
    assert_type(billing.fenced(7), str)
    assert_type(billing.bill(7), str | None)
    billing.bill("7")  # type: ignore[call-overload]
    assert_type(billing.bill.run(7), coord.JobRun)
    assert_type(billing.bill_for(7), str | None)
    assert_type(Billing.bill(billing, 7), str | None)
    assert_type(Billing.of_class(7), str | None)
    assert_type(billing.of_class(7), str | None)
    assert_type(billing.static(7), str | None)
    counted: coord.Job[int] = send
    return [counted, report, tidy]


@there.locked("x")
async def refund(customer: int) -> str:
    return ""


@there.locked("x", on_busy="skip")
async def refund_fenced(customer: int, hold: coord.Hold) -> str:
    return ""


@there.leader_only("x")
async def lead(customer: int) -> str:
    return ""


@there.once("x", key="k")
async def notify(customer: int) -> str:
    return ""


@there.schedule("x", MINUTE)
async def poll(due: datetime) -> int:
    return 0


@there.schedule("y", MINUTE)
def blocking() -> int:
    return 0


@there.on_leader
async def elected_async() -> None:
    pass


async def awaited(billing: Billing) -> coord.aio.AsyncJob[int]:
    assert_type(await asyncio.create_task(refund(7)), str)
    await refund("7")  # type: ignore[arg-type]
    assert_type(await refund_fenced(7), str | None)
    assert_type(await lead(7), str | None)
    assert_type(await billing.leadership_first(7), str | None)
    await billing.leadership_first("7")  # type: ignore[arg-type]
    assert_type(await asyncio.create_task(notify(7)), str | None)
    await notify("7")  # type: ignore[call-overload]
    assert_type(await poll.run(due=NOW), coord.JobRun)
    assert_type(await blocking(), int | None)
    assert_type(await billing.bill_async(7), str | None)
    assert_type(await there.lock("x").acquire(), coord.Hold)
    assert_type(await there.lock("x").acquire(timeout=MINUTE), coord.Hold | None)
    return poll


@here.schedule_set("reports", max_running=2, retry=MINUTE)
def reports(item: str, due: datetime) -> None:
    reports.set(item, due + MINUTE, tz=UTC)
    reports.set(42, "@daily")  # type: ignore[arg-type]
    reports.pause(item, MINUTE)
    assert_type(reports, coord.ScheduleSet)
    assert_type(reports.items()[item].next_due, datetime)
    assert_type(reports.trigger(item), coord.JobRun)
    assert_type(report.next_due(), datetime)


@there.schedule_set("reminders")
async def reminders(item: str) -> None:
    await reminders.set(item, MINUTE)
    assert_type(await reminders.items(), dict[str, coord.ScheduleItem])
    assert_type(await reminders.remove(item), bool)
    assert_type(reminders.sync, coord.ScheduleSet)
    assert_type(await poll.next_due(), datetime)


def lock_options() -> None:
    here.locked("x", timeout=MINUTE, shared=True, metric_label="x")
    here.locked("x", on_busy="skip", permits=2, ttl=MINUTE)
    here.locked("x", permit=2)  # type: ignore[call-overload]
    here.locked("x", permits="2")  # type: ignore[call-overload]
    here.locked("x", on_busy="skip", ttl="1m")  # type: ignore[call-overload]
    there.locked("x", timeout=MINUTE, shared=True, metric_label="x")
    there.locked("x", on_busy="skip", permits=2, ttl=MINUTE)
    there.locked("x", permit=2)  # type: ignore[call-overload]
    there.locked("x", permits="2")  # type: ignore[call-overload]
    there.locked("x", on_busy="skip", ttl="1m")  # type: ignore[call-overload]
