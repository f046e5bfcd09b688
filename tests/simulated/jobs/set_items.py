"""Declares a schedule set on simulated workers, and lists the due times and keys of its items."""

from coord._consensus.names import has_item
from simulated.jobs.deployment import NOON, Run


def declare(site, work=lambda run: None, on=None, **options):
    for worker in on or site.names:

        @site[worker].schedule_set("set", **options)
        def items(item, due, worker=worker):
            site.runs.append(run := Run(item, due.timestamp(), worker, site.now))
            work(run)
            run.ended = site.now

    return items


def dues(site, item="a"):
    return [due - NOON for due in site.dues(item)]


def item_keys(site):
    return [key for key in site.keys("coord/") if has_item(key)]
