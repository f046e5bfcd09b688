"""A real Prometheus (Debian's package) that scrapes once a second, and a group of members for it to scrape."""

import json
import os
import shutil
import subprocess
import threading
import urllib.parse
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from coord._platform.clock import clock
from support.member_processes import Group
from support.ports import free_addresses
from support.waiting import MAX_WAIT

PROGRAM = shutil.which("prometheus")
_pause = threading.Event()
_CONFIG = "global: {scrape_interval: 1s, evaluation_interval: 1s}\nrule_files: [rules.yml]\n"

#: Divides the durations in the rules: ten minutes become 30 s. It cannot be higher, because an election takes 3 s.
FASTER = 20
#: These alerts correctly fire in any group on an overloaded machine.
SLOW = {"CoordLoopStarved", "CoordCommitSlow", "CoordFsyncSlow", "CoordPeerSlow"}


def unexpected(alerts: set[str]) -> set[str]:
    """Return the alerts that the load of this machine does not explain."""
    return alerts - SLOW if os.getloadavg()[0] > (os.cpu_count() or 1) else alerts


class ScrapedGroup(Group):
    """Three members. `targets` has the addresses of their metrics."""

    def __init__(self, directory: Path, addresses: Iterator[str], **options: Any) -> None:
        super().__init__(directory, addresses=addresses, forked=True, **options)
        self.targets = []
        for member, address in zip(self.members.values(), addresses, strict=False):
            self.targets.append(address.removeprefix("tcp://"))
            member.script = Path(__file__).with_name("member.py")
            member.settings["metrics"] = int(address.rpartition(":")[2])


class Prometheus:
    """A Prometheus process, which is killed at the end of the `with` block."""

    def __init__(
        self, directory: Path, targets: list[str], rules: str = "groups: []\n", scrape_configs: str = ""
    ) -> None:
        """Start scraping `targets`, or else use `scrape_configs`, which is that section of prometheus.yml."""
        assert PROGRAM is not None
        (directory / "rules.yml").write_text(rules)
        scrape = {"job_name": "coord", "static_configs": [{"targets": targets}]}
        # JSON is valid YAML.
        config = _CONFIG + (scrape_configs or f"scrape_configs: [{json.dumps(scrape)}]\n")
        (directory / "prometheus.yml").write_text(config)
        self._address = next(free_addresses()).removeprefix("tcp://")
        self._log = directory / "prometheus.log"
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(
                [
                    PROGRAM,
                    f"--config.file={directory / 'prometheus.yml'}",
                    f"--storage.tsdb.path={directory / 'tsdb'}",
                    f"--web.listen-address={self._address}",
                ],
                stdout=log,
                stderr=log,
            )

    def __enter__(self) -> Prometheus:
        return self

    def __exit__(self, *error: object) -> None:
        self._process.kill()
        self._process.wait()

    def query(self, expression: str, at: float | None = None) -> list[dict[str, Any]]:
        """Return the resulting series, as of the Unix time `at` or now. AssertionError if the query is rejected."""
        arguments = {"query": expression} if at is None else {"query": expression, "time": f"{at:.3f}"}
        return self._get(f"query?{urllib.parse.urlencode(arguments)}")["result"]

    def alerts(self) -> list[dict[str, Any]]:
        """Return the pending and firing alerts, with their labels and expanded annotations."""
        return self._get("alerts")["alerts"]

    def _get(self, path: str) -> dict[str, Any]:
        url = f"http://{self._address}/api/v1/{path}"
        deadline = clock() + MAX_WAIT
        while True:
            try:
                with urllib.request.urlopen(url, timeout=MAX_WAIT) as answer:
                    return json.load(answer)["data"]
            except urllib.error.HTTPError as error:
                if error.code != 503:
                    raise AssertionError(f"{urllib.parse.unquote_plus(path)}: {error.read().decode()}") from error
            except OSError:
                assert self._process.poll() is None and clock() < deadline, self._log.read_text()
            _pause.wait(0.05)
