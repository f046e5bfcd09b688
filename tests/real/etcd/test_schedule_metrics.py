"""etcd has no member, so each client with a registry reports the schedules that it declares."""

import threading
import time
from contextlib import ExitStack

from prometheus_client import CollectorRegistry

from support.waiting import until


def test_every_declaring_client_reports_a_schedule_whichever_runs_it(shared_etcd, group):
    registries, repaired = {name: CollectorRegistry() for name in "ab"}, threading.Event()

    def values(metric, name):
        return [
            registry.get_sample_value(f"coord_schedule_{metric}", {"group": group, "node": node, "name": name})
            for node, registry in registries.items()
        ]

    def all_above(limit, metric):
        return all((value or 0) > limit for value in values(metric, "sweep"))

    def sweep():
        if not repaired.is_set():
            raise OSError("no database")

    with ExitStack() as stack:
        clients = [
            stack.enter_context(shared_etcd.connect(group=group, name=name, registry=registry))
            for name, registry in registries.items()
        ]
        clients[0].schedule("rare", "0 0 29 2 *")(sweep)
        for client in clients:
            client.schedule("sweep", 1)(sweep)
        until(lambda: values("overdue_seconds", "rare") == [0, None], "only the declaring client reports it")
        assert values("next_due_timestamp_seconds", "rare")[0] > time.time()

        until(lambda: all_above(2, "overdue_seconds"), "both report the failing schedule as overdue")
        assert values("last_success_timestamp_seconds", "sweep") == [0, 0]
        now = time.time()
        repaired.set()
        until(lambda: all_above(now, "last_success_timestamp_seconds"), "both report the success")
        until(lambda: all_above(now, "next_due_timestamp_seconds"), "both report a later due time")
        clients[0].unschedule("rare")
        until(lambda: values("overdue_seconds", "rare") == [None, None], "a withdrawn schedule is not reported")
