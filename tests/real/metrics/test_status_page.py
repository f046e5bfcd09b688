"""The read-only dashboard of the `metrics=` port in a real browser, with dead members, and long and hostile names."""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import islice
from types import SimpleNamespace

import pytest

import coord
from coord._member.report import Report
from coord._reporting import work_problems as work
from coord.testing.participants import HookedParticipant
from real.metrics.browser import HOSTILE, Page, browser, chromium, run_job, store_schedule  # noqa: F401
from support.member_processes import Group
from support.ports import free_addresses, free_port
from support.simulated_databases import Database
from support.waiting import MAX_WAIT, until


@pytest.mark.slow
def test_the_page_shows_the_group_through_a_failover(tmp_path, browser):  # noqa: F811
    # A killed leader is detected immediately. The long timeouts prevent earlier elections on a busy machine.
    group = Group(tmp_path, forked=True, election_timeout=[5.0, 8.0], session_ttl=20.0, disk_stall_timeout=300.0)
    addresses = dict(zip(group.peers, free_addresses(), strict=False))
    for name, member in group.members.items():
        member.settings["metrics"] = int(addresses[name].rpartition(":")[2])
    pages = {name: f"http{address.removeprefix('tcp')}/" for name, address in addresses.items()}
    with group, coord.connect(list(group.peers.values()), name="worker") as client, client.lock(HOSTILE) as hold:
        killed = group.leader()
        page = Page(browser, pages[killed.name])
        page.until(lambda: page.fact("Raft leader") == killed.name and page.fact("Healthy members") == "3 of 3")
        assert {row[0][0]: row[1] for row in page.rows("members")}[killed.name] == "Raft leader"
        [[lock, holder, *_, token]] = page.until(lambda: page.rows("locks"))
        assert (lock, holder, token) == (HOSTILE, "worker", str(hold.token))
        page.until(lambda: page.fact("Loop lag").strip().endswith("s"), "the loop lag, which needs two reports")

        client.decide(HOSTILE, 1, timeout=MAX_WAIT)
        page.until(lambda: page.rows("registers") == [[HOSTILE, "decision", "1"]])
        client.config["limits/0"] = 0
        with client.transaction(timeout=MAX_WAIT) as tx:
            connection = Database("orders", "1", markable=False).connect()
            tx.enlist(
                HookedParticipant(connection, lambda step: step == "before tpc_commit" and connection.close()),
                name="orders",
            )
            tx.require_exists("limits/0")
        page.until(lambda: [row[::4] for row in page.rows("transactions")] == [[tx.id, "orders@1"]])

        killed.kill()
        page.until(lambda: page.text("#connection").startswith("The server is unreachable."))
        page = Page(browser, pages[next(name for name in group.peers if name != killed.name)])
        page.until(
            lambda: page.fact("Raft leader") not in (killed.name, "none known", "") and len(page.rows("history")) > 1
        )
        newest, previous, *_ = page.rows("history")
        assert previous[0] == killed.name
        assert newest[3], "the reason for the election"
        page.until(lambda: page.fact("Healthy members") == "2 of 3" and not page.text("#connection"))


@pytest.mark.slow
def test_the_page_reports_a_lost_quorum(tmp_path, browser):  # noqa: F811
    group = Group(tmp_path, forked=True)
    (address,) = islice(free_addresses(), 1)
    name, *lost = group.peers
    group.members[name].settings["metrics"] = int(address.rpartition(":")[2])
    with group:
        group.leader()
        page = Page(browser, f"http{address.removeprefix('tcp')}/")
        page.until(lambda: page.text("#problems h2") == "✓ No problems")
        for each in lost:
            group.members[each].kill()
        page.until(lambda: page.texts("#problems .badge")[:1] == ["Quorum"])
        known = [["voter", "unknown"]] * 3
        page.until(lambda: [row[1:3] for row in page.rows("members")] == known)
        assert page.fact("Healthy members") == "unknown"
        page.click("#problems a")
        assert page.focused().get_attribute("id") == "members"


@pytest.fixture
def site(tmp_path, browser):  # noqa: F811
    """Three machines with two `coord.open` workers each. web-1 leads, and `page` is served by the follower web-2."""
    peers, port = dict(zip(("web-1", "web-2", "web-3"), free_addresses(), strict=False)), free_port()
    options = coord.Options(election_timeout=(5.0, 8.0), session_ttl=60.0, disk_stall_timeout=300.0)
    with ExitStack() as stack:
        workers = {}
        for pid, name in enumerate([*peers, *peers], 4711):
            settings = {"peers": peers, "group": "shop", "options": options, "mode": "thread", "registry": None}
            settings |= {"metrics": port if name == "web-2" else None, "process": f"{name}-{pid}"}
            worker = coord.open(name, data_dir=tmp_path / name, bind=peers[name], **settings)
            stack.callback(worker.stop, 1.0)
            workers.setdefault(name, []).append(worker)
        admin = workers["web-1"][0]
        admin.config.put("features/new-checkout", True, timeout=MAX_WAIT)
        until(lambda: admin.status().leader == "web-1" or try_transfer(admin, "web-1"), "web-1 leads")
        yield SimpleNamespace(workers=workers, page=Page(browser, f"http://127.0.0.1:{port}/"))


def try_transfer(admin, name):
    with suppress(coord.CoordError):
        admin.cluster.transfer_leadership(name)


def test_a_follower_shows_the_work_of_the_group(site):
    page, (first, second), (third, _) = site.page, site.workers["web-1"], site.workers["web-2"]
    # These checks share the site, because starting it takes most of the time.
    check_a_healthy_group(page)
    check_jobs(page, first, third)
    check_locks_and_elections(page, second, third)
    check_shards(page, first)
    check_long_and_hostile_names(page, second)
    check_a_dead_member(page, site.workers["web-3"])
    check_the_report_of_an_elastic_group(page)
    check_a_report_without_an_assessment(page)


def check_a_healthy_group(page):
    page.until(lambda: page.fact("Healthy members") == "3 of 3" and page.text("#problems h2") == "✓ No problems")
    assert page.text("#title") == "shop"
    assert [name for name in page.sections() if name != "sessions"] == ["problems", "consensus", "members", "history"]


def check_jobs(page, first, second):
    refused = ConnectionRefusedError(111, "Connection refused by smtp.example.com:587")
    run_job(first, "reports/nightly", "2026-12-19", ago=30.2 * 3600, took=80)
    for worker, ago in ((first, 420), (second, 300)):
        run_job(worker, "reports/nightly", "2026-12-20", ago=ago, took=40, error=refused)
    run_job(first, "emails/welcome", "48213", ago=1500, took=0.25)
    store_schedule(first, "reports/nightly", "0 2 * * *", "Europe/Berlin", -450)
    page.until(lambda: page.jobs() == {"reports/nightly": "failing", "emails/welcome": "idle"})
    page.until(lambda: re.fullmatch(r"\d+ min late", page.texts(".job .next")[0]))
    assert "0 2 * * *" in page.text(".job .schedule") and "Europe/Berlin" in page.text(".job .schedule")
    assert page.find(".runs").accessible_name == "Recent runs: 1 succeeded, 2 failed"
    bars = """return [...document.querySelector(".runs").children]
        .map(bar => [bar.style.height, getComputedStyle(bar, "::before").content])"""
    cross = '"\N{MULTIPLICATION SIGN}"'
    assert page.run(bars) == [["100%", "none"], ["50%", cross], ["50%", cross]]

    page.until(lambda: page.texts("#problems a")[:1] == ["reports/nightly"])
    page.click("#problems a")
    assert (page.focused().text, page.focused().get_attribute("aria-expanded")) == ("reports/nightly", "true")
    page.until(lambda: page.texts(".attempt .badge") == ["Failed", "Failed", "Succeeded"])
    assert all(text in page.texts(".attempt")[0] for text in ("attempt 2", "2026-12-20", second.name))
    assert page.texts(".attempt .error") == ["ConnectionRefusedError"] * 2
    assert "smtp.example.com" not in page.text("body")
    page.until(lambda: (page.fact("Last success"), page.fact("Failures in a row")) == ("30 h ago", "2"))
    assert not page.texts(".panel :is(button, form, pre)"), "the port has no actions and no tracebacks"
    assert "read-only" in page.text("#seen")

    job = first.once("reports/nightly", key="any")(lambda: None)
    job.pause(reason=HOSTILE)
    page.until(lambda: page.fact("Reason") == HOSTILE)
    assert page.fact("Paused").endswith(f" ago by {first.name}")
    assert (page.jobs()["reports/nightly"], page.texts(".job .next")[0]) == ("paused", "when resumed")
    job.resume()


def check_locks_and_elections(page, holder, waiter):
    holder.election("celery-beat").volunteer()
    page.until(lambda: [row[:2] for row in page.rows("elections")] == [["celery-beat", holder.name]])
    waiter.election("celery-beat").volunteer()
    page.until(lambda: page.rows("elections")[0][3].startswith(waiter.name))
    serves = {row[0]: row[1] for row in page.rows("sessions")}
    assert serves[holder.name] == "leads election 'celery-beat'"
    assert serves[waiter.name] == "candidate in election 'celery-beat'"

    def wait():
        with waiter.lock("checkout", timeout=MAX_WAIT):
            pass

    with ThreadPoolExecutor() as pool, holder.lock("checkout") as hold:
        waited = pool.submit(wait)
        [[name, owner, _, waiting, token]] = page.until(lambda: [row for row in page.rows("locks") if row[3]])
        assert (name, owner, token) == ("checkout", holder.name, str(hold.token))
        assert re.fullmatch(rf"{waiter.name} \(\d+ m?s\)\nfor {holder.name}", waiting)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(work, "LONG_WAIT_SECONDS", 0.0)
            check_the_link_of_a_problem(page, "checkout")
    waited.result()
    page.until(lambda: "locks" not in page.sections())
    assert not re.search(r"(?<!Raft )leader", page.text("th, dt, h2"), re.IGNORECASE)


def check_shards(page, worker):
    worker.config[f"coord/shards/{HOSTILE}/plan"] = {"layout": 5, "excess": 0}
    worker.config["tenants/1"] = worker.config["tenants/2"] = True
    worker.shards("2-sync", prefix="tenants/").on_assigned(lambda shard: shard.stopping.wait())
    expected = [[HOSTILE, "5", "5", "0", "none"], ["2-sync", "2", "0", "0", f"{worker.name} (2)"]]
    page.until(lambda: page.rows("shards") == expected, "the page shows both sets, the unowned one first")
    assert "locks" not in page.sections()
    check_the_link_of_a_problem(page, HOSTILE)


def check_the_link_of_a_problem(page, name):
    page.until(lambda: name in page.texts("#problems a"))
    page.click("#problems a", name)
    assert page.run("return document.activeElement.cells[0].textContent") == name


def check_long_and_hostile_names(page, worker):
    name = HOSTILE + "x" * 150
    run_job(worker, name, HOSTILE, ago=5, took=1, error=OSError(name))
    store_schedule(worker, name, f"{','.join(map(str, range(60)))} 0 29 2 *", "UTC", 3600)
    for _ in range(4):
        worker.lock(f"{name}!", permits=4).acquire(timeout=MAX_WAIT)
    page.until(lambda: [f"{name}!", ", ".join([worker.name] * 4)] in [row[:2] for row in page.rows("locks")])
    page.until(lambda: name in page.texts("#problems a") and name in page.jobs())
    page.click("#problems a", name)
    assert page.focused().text == name
    page.until(lambda: f"due time {HOSTILE}" in page.text(".attempt"))
    for width in (375, 840, 1280):
        page.resize(width)
        assert page.overflow() == 0, width
    assert not page.texts("img")


def check_a_dead_member(page, workers):
    for worker in reversed(workers):
        worker.stop()
    page.until(lambda: page.fact("Healthy members") == "2 of 3", "the follower reports the other one as down")
    members = [row[:3] for row in page.rows("members")]
    assert members[2] == ["web-3", "follower", "down"]
    assert page.fact("Failures tolerated") == "0"
    assert any(re.fullmatch(r"coord member replace web-3 \w+://\S+", code) for code in page.texts("#problems code"))
    assert "HOST:PORT" not in page.text("#problems")


def check_the_report_of_an_elastic_group(page):
    now = time.time()
    elastic = {"voters": 3, "spares": [HOSTILE], "spare_count": 12, "waiting_for": HOSTILE, "lock_wait": 41.5}
    elastic |= {"started_empty": now - 86400, "recovered": now - 300, "recoveries": 1}

    def elastic_report(self, build=Report.build):
        report = build(self)
        report["members"][2]["voter"] = False
        return report | {"elastic": dict(elastic)}

    assert page.fact("Voters") == page.text("#notice") == ""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Report, "build", elastic_report)
        page.until(lambda: page.fact("Voters") == "2 of 3")
        assert (page.fact("Learners"), page.fact("Spares")) == ("1", "12")
        assert re.sub(r"\d+ min", "N min", page.text("#notice")) == (
            "The group was recovered from a lost majority N min ago. Acknowledged writes may be lost. "
            f"This machine: {HOSTILE}."
        )
        elastic.update(spares=None, spare_count=None, started_empty=now)
        page.until(lambda: page.fact("Spares") == "see Raft leader", "a follower shows no count of spares")
        assert page.text("#notice").startswith("The group started empty")


def check_a_report_without_an_assessment(page):
    def unassessed_report(self, build=Report.build):
        report = build(self)
        report["health"]["assessment"] = None
        return report

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Report, "build", unassessed_report)
        page.until(lambda: page.fact("Healthy members") == "unknown", "the page shows the health as unknown")
