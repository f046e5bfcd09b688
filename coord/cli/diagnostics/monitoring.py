"""`coord monitoring`: prints configuration files for Prometheus and Grafana."""

lazy import json

from coord._backends.control.errors import OK
from coord.cli.subparsers import Subparsers
lazy from coord.metrics import alerts, dashboard


def add_parser(subparsers: Subparsers) -> None:
    parser = subparsers.add_parser(
        "monitoring",
        help="print Prometheus alert rules, a scrape configuration, or a Grafana dashboard",
        description="Print a file for Prometheus or Grafana. See docs/guides/prometheus.md for how to install it.",
    )
    kinds = parser.add_subparsers(metavar="WHAT", required=True)
    rules = kinds.add_parser("rules", help="print alert rules for rule_files in prometheus.yml")
    rules.set_defaults(func=lambda args: _print(alerts.render()))
    grafana = kinds.add_parser("dashboard", help="print a dashboard to import into Grafana")
    grafana.set_defaults(func=lambda args: _print(dashboard.render()))
    scrape = kinds.add_parser("scrape-config", help="print the scrape_configs section for prometheus.yml")
    scrape.add_argument("targets", nargs="+", metavar="HOST:PORT", help="the metrics endpoint of a process")
    scrape.set_defaults(func=lambda args: _print(_scrape_config(args.targets)))


def _print(text: str) -> int:
    print(text, end="")
    return OK


def _scrape_config(targets: list[str]) -> str:
    quoted = ", ".join(map(json.dumps, targets))
    return (
        "scrape_configs:\n  - job_name: coord\n    scrape_interval: 10s\n"
        "    honor_labels: true\n    static_configs:\n"
        f"      - targets: [{quoted}]\n"
    )
