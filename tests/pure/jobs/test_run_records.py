"""Job records are stored with the same bytes as in 0.8.0, whose workers may share a group with ours.

The code of 0.8.0 produced the expected bytes. To produce them again, run this in the root of the repository:

    release=$(mktemp -d)
    git archive f04581b5 | tar -x -C "$release"
    PYTHONPATH="$release" python tests/pure/jobs/run_records.py > tests/pure/jobs/run_records_0_8_0.txt
"""

from pathlib import Path

import pytest

from coord._consensus.machine.values import encode_value
from coord._extensions.jobs.recorder import RunRecorder
from coord._records.job_record import KEYS
from pure.jobs.run_records import MONDAY, SCENARIOS, Store, lines_of

RELEASED = Path(__file__).with_name("run_records_0_8_0.txt").read_text(encoding="utf-8")


@pytest.mark.parametrize("name", SCENARIOS)
def test_the_stored_bytes_are_those_of_0_8_0(name: str) -> None:
    expected = dict(zip(SCENARIOS, RELEASED.split("\n\n"), strict=True))
    assert lines_of(name) == expected[name].splitlines()


def test_the_scenarios_store_every_declared_key() -> None:
    # 0.8.0 does not remember keys for `days`. `tests/simulated/jobs/test_retention.py` covers that key.
    # It has no `delayed_until` either, which `tests/simulated/jobs/test_outlook.py` covers.
    assert {key for key in KEYS if repr(encode_value(key))[2:-1] not in RELEASED} == {"days", "delayed_until"}


def test_an_interrupted_run_whose_record_names_no_process_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    store = Store()
    warnings: list[str] = []
    monkeypatch.setattr(store, "warn", warnings.append)
    store.plant(MONDAY, {"state": "running", "crashes": 1})
    assert RunRecorder(store, MONDAY).begin() == "resting"
    assert "2 times" in warnings[0]
    assert "in an unknown process" in warnings[0]
