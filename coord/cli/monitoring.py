"""`coord monitoring`: prints the files with which Prometheus and Grafana watch a group.

What must not live here: what is in the files (`coord.metrics`).
"""

from __future__ import annotations

import argparse
import json

from coord.control.errors import OK
from coord.metrics import alerts, dashboard


def add_parser(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = subparsers.add_parser(
        "monitoring",
        help="alert rules and a scrape configuration for Prometheus, a dashboard for Grafana",
        description="Print a file for Prometheus or Grafana; docs/operations/monitoring.md says where it goes.",
    )
    kinds = parser.add_subparsers(metavar="WHAT", required=True)
    rules = kinds.add_parser("rules", help="alert rules, for rule_files in prometheus.yml")
    rules.set_defaults(func=lambda args: _print(alerts.render()))
    grafana = kinds.add_parser("dashboard", help="a dashboard, to import in Grafana")
    grafana.set_defaults(func=lambda args: _print(dashboard.render()))
    scrape = kinds.add_parser("scrape-config", help="for scrape_configs in prometheus.yml")
    scrape.add_argument("targets", nargs="+", metavar="HOST:PORT", help="where a process shows its metrics")
    scrape.set_defaults(func=lambda args: _print(_scrape_config(args.targets)))


def _print(text: str) -> int:
    print(text, end="")
    return OK


def _scrape_config(targets: list[str]) -> str:
    quoted = ", ".join(map(json.dumps, targets))
    return (
        "scrape_configs:\n  - job_name: coord\n    scrape_interval: 10s\n    static_configs:\n"
        f"      - targets: [{quoted}]\n"
    )
