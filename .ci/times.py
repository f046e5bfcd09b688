"""Prints where a CI run spent its time: `python .ci/times.py RESULT_FILE ...`, with the files of `tox --result-json`.

The times of tests come from tests/support/durations.py. Tests run in parallel, so their wall times overlap. Their CPU
times omit collection, and processes that the test did not reap.
"""

import json
import sys
from collections import Counter
from pathlib import Path

FILES_SHOWN = 20


def main(result_files: list[Path]) -> None:
    wall: Counter[str] = Counter()
    cpu: Counter[str] = Counter()
    print(f"{'wall s':>7} {'setup s':>8} {'test CPU s':>11}  environment")
    for result_file in result_files:
        for name, environment in json.loads(result_file.read_text())["testenvs"].items():
            if "result" not in environment:  # it only builds the wheel
                continue
            total_cpu = 0.0
            for path in result_file.parent.glob(f"{name}/log/durations-*.json"):
                for test, seconds in json.loads(path.read_text()).items():
                    file = f"{test.partition('::')[0]} ({name})"
                    wall[file] += seconds["wall"]
                    cpu[file] += seconds["cpu"]
                    total_cpu += seconds["cpu"]
            duration = environment["result"]["duration"]
            setup = duration - sum(command["elapsed"] for command in environment.get("test", []))
            print(f"{duration:7.0f} {setup:8.0f} {total_cpu:11.0f}  {name}")
    print(f"\n{'wall s':>7} {'CPU s':>8}  slowest files")
    for file, seconds in wall.most_common(FILES_SHOWN):
        print(f"{seconds:7.0f} {cpu[file]:8.0f}  {file}")


if __name__ == "__main__":
    main([path for path in map(Path, sys.argv[1:]) if path.exists()])  # tox writes none if it is killed
