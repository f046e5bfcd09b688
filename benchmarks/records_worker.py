"""A worker of `benchmarks.records`. Its arguments are a data directory, or a database's URL and a group."""

import json
import sys
import uuid

import coord

_PREFIX = "coord/once/charge/"
_BATCH = 100
_TTL = 2 * 86_400
_TIMEOUT = 60.0


def fill(here: coord.Coordinator, records: int) -> None:
    """Run a job once, and copy its record."""
    here.once("charge", lock_per_key=True)(lambda key: None)(key="first")
    record = here.config[f"{_PREFIX}first"]
    for start in range(1, records, _BATCH):
        with here.config.transaction() as change:
            for _ in range(min(_BATCH, records - start)):
                change.put(f"{_PREFIX}{uuid.uuid4()}", record, ttl=_TTL)


def main() -> None:
    match sys.argv[1:]:
        case [url, group]:
            here: coord.Coordinator = coord.connect(url, group=group, timeout=_TIMEOUT)
        case _:
            here = coord.from_env(data_dir=sys.argv[1]).start(_TIMEOUT)
    here.default_timeout = _TIMEOUT
    for order in map(json.loads, sys.stdin):
        if order["do"] == "fill":
            fill(here, order["records"])
        else:
            here.config.put("written", True)
        print(json.dumps({"outcome": "done", "result": None}), flush=True)


if __name__ == "__main__":
    main()
