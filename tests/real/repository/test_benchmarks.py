"""Smoke tests for the benchmarks, which must also clean up after an interruption."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

import pytest

from support.checkout import ROOT
from support.waiting import LONG_WAIT


def start(tmp_path: Path, *arguments: str) -> subprocess.Popen[str]:
    directory = tmp_path / "data"
    directory.mkdir()
    return subprocess.Popen(
        [sys.executable, "-m", "benchmarks", "--quick", "--peers", "none", *arguments],
        cwd=ROOT,
        env={**os.environ, "TMPDIR": str(directory)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def left_behind(tmp_path: Path) -> list[str]:
    """Return the files in the benchmark's temporary directory, and the processes whose command line names it."""
    found = [str(path) for path in (tmp_path / "data").iterdir()]
    for process in Path("/proc").glob("[0-9]*"):
        try:
            command = (process / "cmdline").read_text()
        except OSError:  # the process has exited
            continue
        if str(tmp_path / "data") in command:
            found.append(command)
    return found


@pytest.mark.slow
def test_a_quick_run_of_coord_alone(tmp_path: Path) -> None:
    files = [tmp_path / "figures.json", tmp_path / "figures.svg"]
    run = start(tmp_path, "--workloads", "put-16,paced", "--json", str(files[0]), "--svg", str(files[1]))
    said, progress = run.communicate(timeout=LONG_WAIT)
    assert run.returncode == 0, progress
    assert "put, 16 callers" in said and "put-16, round 1" in progress
    found = json.loads(files[0].read_text())
    assert found["systems"]["coord"]["lane"] == "D"
    assert found["failures"] == []
    for workload in ("put-16", "paced"):
        measurements = found["workloads"][workload]["systems"]["coord"]
        assert measurements["calls"] > 0 and measurements["value"] > 0
        assert 0 < measurements["seconds"]["p50"] <= measurements["seconds"]["p99"] <= measurements["seconds"]["max"]
        # Writes must be synced, and group commit keeps the number of syncs per write low.
        assert 0 < measurements["syncs"] <= 1.5
    assert found["floors"]["fdatasync of 512 bytes"]["p50"] > 0
    assert files[1].read_text().startswith("<svg")
    assert left_behind(tmp_path) == []


@pytest.mark.slow
@pytest.mark.parametrize(("table", "delay"), [("slow", 0.001), ("far", 0.01)])
def test_the_deployed_setup_is_compared_with_etcd_on_a_slow_network(tmp_path: Path, table: str, delay: float) -> None:
    results = tmp_path / "results.json"
    names = [f"{table}-{row}" for row in ("paced-put", "lock", "hand-off")]
    arguments = ["--peers", "etcd", "--workloads", ",".join(names), "--seconds", "0.1", "--json", str(results)]
    run = start(tmp_path, *arguments)
    output, progress = run.communicate(timeout=2 * LONG_WAIT)
    assert run.returncode == 0, progress
    systems = {"coord"} if "Skipping etcd because it is not installed" in progress else {"coord", "etcd"}
    found = json.loads(results.read_text())["workloads"]
    assert list(found) == names
    for workload in found.values():
        assert set(workload["systems"]) == systems
        for result in workload["systems"].values():
            assert result["calls"] > 0 and result["syncs"] > 0
            # A call cannot be faster than the relay's round trip.
            assert result["seconds"]["p50"] >= delay
    assert re.search(r"\| hand-offs of one lock +\| +[\d.,]+/s \|", output)
    assert left_behind(tmp_path) == []


def test_the_report_shows_the_delays_side_by_side() -> None:
    program = """
from benchmarks.__main__ import SELECTIONS
from benchmarks.report import Found, markdown
from benchmarks.workloads import Figure

found = Found([])
for number, name in enumerate(SELECTIONS["network"], 1):
    found.measurements[name].update(coord=[Figure(number)], etcd=[Figure(2)])
del found.measurements["far-hand-off"]["etcd"]
print(markdown(found))
"""
    output = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, text=True, timeout=LONG_WAIT)
    (table,) = (part for part in output.split("\n\n") if part.startswith("| added round trip"))
    header, _, *rows = re.sub(" +", " ", table).splitlines()
    assert header == "| added round trip | 0 ms | 1 ms | 10 ms |"
    assert rows[0] == "| put at a low rate, p50 | 1 ms, 2 ms (2.00x) | 6 ms, 2 ms (0.33x) | 11 ms, 2 ms (0.18x) |"
    assert rows[2] == "| puts, all workers | 3/s, 2/s (1.50x) | 8/s, 2/s (4.00x) | 13/s, 2/s (6.50x) |"
    assert "hand-offs" not in table


@pytest.mark.slow
def test_the_script_is_timed(tmp_path: Path) -> None:
    run = start(tmp_path, "--workloads", "3x3-script", "--seconds", "0.01")
    output, progress = run.communicate(timeout=2 * LONG_WAIT)
    assert run.returncode == 0, progress
    assert re.search(r"\| script: start, take a lock, stop +\| +[\d.]+ s \|", output)
    assert left_behind(tmp_path) == []


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL], ids=["interrupted", "killed"])
@pytest.mark.parametrize("measuring", [False, True], ids=["while-it-starts", "while-it-measures"])
def test_child_processes_end_with_the_benchmark(tmp_path: Path, number: signal.Signals, measuring: bool) -> None:
    run = start(tmp_path, "--workloads", "put-1", "--seconds", "1", "--rounds", "1000")
    assert run.stderr is not None
    with run:
        try:
            if measuring:
                while "put-1, round 1" not in (line := run.stderr.readline()):
                    assert line, "the benchmark exited before it measured"
            while not left_behind(tmp_path):
                assert run.poll() is None
                time.sleep(0.01)
            run.send_signal(number)
            run.wait(LONG_WAIT)
            deadline = time.monotonic() + LONG_WAIT
            while left_behind(tmp_path) and time.monotonic() < deadline:
                time.sleep(0.05)
            assert left_behind(tmp_path) == []
        finally:
            run.kill()  # otherwise, the `with` block would wait forever for a benchmark that is still running


def test_an_unknown_workload_lists_the_known_ones(tmp_path: Path) -> None:
    run = start(tmp_path, "--workloads", "put-17")
    _, said = run.communicate(timeout=LONG_WAIT)
    assert run.returncode == 2
    assert "unknown name 'put-17'. Choose from put-1, put-16" in said


@pytest.mark.skipif(shutil.which("strace") is None, reason="strace is not installed")
def test_every_write_is_on_the_disks_of_a_majority_before_it_is_answered() -> None:
    run = subprocess.run(
        [sys.executable, "-m", "benchmarks.durable", "--writes", "30"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=2 * LONG_WAIT,
    )
    if "strace cannot attach" in run.stderr:
        pytest.skip("platform: strace may not attach here")
    assert run.returncode == 0, run.stdout + run.stderr
    counts = [re.match(r"(\d+) writes: synced by ([23]) of 3", line) for line in run.stdout.splitlines()]
    assert sum(int(found[1]) for found in counts if found) == 30


@pytest.mark.skipif(shutil.which("redis-server") is None, reason="redis-server is not installed")
@pytest.mark.slow
def test_one_host_is_compared_with_its_peers(tmp_path: Path) -> None:
    pytest.importorskip("filelock")
    databases = pytest.importorskip("support.databases")
    if databases.INITDB is None:
        pytest.skip(databases.MISSING)
    (tmp_path / "data").mkdir()
    with databases.Postgres(template=databases.template()) as server:
        brief = ["--rounds", "1", "--seconds", "0.1", "--postgresql", databases.dsn(server.port)]
        run = subprocess.run(
            [sys.executable, "-m", "benchmarks.one_host", *brief],
            cwd=ROOT,
            env={**os.environ, "TMPDIR": str(tmp_path / "data")},
            capture_output=True,
            text=True,
            timeout=4 * LONG_WAIT,
        )
    assert run.returncode == 0, run.stderr
    header, _, *rows = run.stdout.splitlines()
    assert header == "| | coord | Redis | Redis without a log | filelock | PostgreSQL advisory lock | ratio to Redis |"
    # PostgreSQL has no rows for asyncio or the slow disk.
    assert [len(re.findall(r"[\d,.]+(?: ms|/s) \|", row)) for row in rows] == [5, 5, 5, 4, 4, 4, 4, 4]
    assert all(re.search(r"[\d.]+x \|$", row) for row in rows)
    assert left_behind(tmp_path) == []


@pytest.mark.slow
def test_the_metrics_benchmark() -> None:
    run = subprocess.run(
        [sys.executable, "-m", "benchmarks.watched", "--rounds", "1", "--seconds", "0.5", "--rates", "20"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=LONG_WAIT,
    )
    assert run.returncode == 0, run.stderr
    assert re.search(r"to add to a counter: \d+ ns\n", run.stdout)
    fetched = re.search(r"[\d,]+ writes a second; [\d,]+ while fetched ([\d.]+) times a second", run.stderr)
    assert fetched and float(fetched[1]) > 0, run.stderr


@pytest.mark.skipif(not (ROOT / ".git").exists(), reason="needs a git checkout")
@pytest.mark.slow
def test_overhead_compares_this_checkout_with_a_revision() -> None:
    brief = ["--pairs", "2", "--seconds", "0.02", "--names", "100", "--workers", "2", "--idle", "0.1"]
    run = subprocess.run(
        [sys.executable, "-m", "benchmarks.overhead", "HEAD", *brief],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=2 * LONG_WAIT,
    )
    assert run.returncode == 0, run.stderr
    assert len(re.findall(r"\| \d+ µs( \| \S+ % \(\S+ to \S+\)){3} \|", run.stdout)) == 9
    before, after = (int(count) for count in re.findall(r"\| series .* \| (\d+) \|", run.stdout))
    assert 0 < before < after
    assert "CPU time of a scrape, 2 workers" in run.stdout


@pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed")
@pytest.mark.slow
def test_etcd_scale_counts_requests_and_serves_every_waiter() -> None:
    brief = ["--parts", "many", "queue", "--processes", "2", "--many", "4", "--seconds", "0.1", "--session-ttl", "120"]
    run = subprocess.run(
        [sys.executable, "-m", "benchmarks.etcd_scale", *brief],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=2 * LONG_WAIT,
    )
    assert run.returncode == 0, run.stdout + run.stderr
    assert re.search(r"\| 4, idle \| .* \| 0 \|\n", run.stdout)
    requests = re.search(r"\| 4, each served once \| 4 in \d+ s \| yes \| ([\d.]+) \|", run.stdout)
    assert requests and float(requests[1]) >= 2, run.stdout


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("redis-server") is None, reason="redis-server is not installed")
def test_reads_are_compared_with_redis() -> None:
    command = [sys.executable, "-m", "benchmarks.reads", "--rounds", "1", "--seconds", "0.05"]
    run = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=LONG_WAIT)
    assert run.returncode == 0, run.stderr
    assert [len(re.findall(r"[\d.]+ [µm]s \|", row)) for row in run.stdout.splitlines()[2:]] == [2, 2, 1]


@pytest.mark.slow
def test_schedule_sets_are_compared_with_ordinary_schedules() -> None:
    command = [sys.executable, "-m", "benchmarks.schedule_sets", "--items", "20", "--idle", "0.1"]
    run = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=2 * LONG_WAIT)
    assert run.returncode == 0, run.stderr
    assert re.search(r"\| drain, until the last start \| - \| [\d.]+ s \| [\d.]+ s \|", run.stdout)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="platform: the benchmark reads /proc")
def test_the_startup_is_compared_with_an_empty_interpreter() -> None:
    command = [sys.executable, "-m", "benchmarks.startup", "--rounds", "1"]
    run = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=2 * LONG_WAIT)
    assert run.returncode == 0, run.stderr
    assert len(re.findall(r"\| -?\d+ ms \| \d+ MB \|", run.stdout)) == 3


@pytest.mark.skipif(sys.platform != "linux", reason="platform: the benchmark reads the CPU time of other processes")
@pytest.mark.parametrize("names", [["parties"], pytest.param([], marks=pytest.mark.slow)], ids=["one", "all"])
def test_the_features_are_timed_at_two_sizes(tmp_path: Path, names: list[str]) -> None:
    (tmp_path / "data").mkdir()
    brief = ["--factors", "0.01", "0.06", "--effort", "0.01", "--prefix", "größe/a/"]
    run = subprocess.run(
        [sys.executable, "-m", "benchmarks.features", *names, *brief],
        cwd=ROOT,
        env={**os.environ, "TMPDIR": str(tmp_path / "data")},
        capture_output=True,
        text=True,
        timeout=4 * LONG_WAIT,
    )
    assert run.returncode == 0, run.stderr
    assert re.search(r"\| join( \| [\d,.]+ ms){2} \| [\d.]+x \|\n", run.stdout)
    assert left_behind(tmp_path) == []


def output_of(tmp_path: Path, *arguments: str) -> str:
    """Run `python -m` with the arguments, and check that the program succeeds and cleans up."""
    (tmp_path / "data").mkdir()
    run = subprocess.run(
        [sys.executable, "-m", *arguments],
        cwd=ROOT,
        env={**os.environ, "TMPDIR": str(tmp_path / "data")},
        capture_output=True,
        text=True,
        timeout=4 * LONG_WAIT,
    )
    assert run.returncode == 0, run.stderr
    # coord keeps one directory for each user's liveness locks.
    assert [found for found in left_behind(tmp_path) if "/coord-alive-" not in found] == []
    return run.stdout


@pytest.fixture
def database() -> Iterator[str]:
    databases = pytest.importorskip("support.databases")
    if databases.INITDB is None:
        pytest.skip(databases.MISSING)
    with databases.Postgres(template=databases.template()) as server:
        yield f"postgresql://app@127.0.0.1:{server.port}/one?sslmode=disable"


@pytest.mark.slow
def test_reads_on_three_hosts_are_compared_with_etcd(tmp_path: Path) -> None:
    rows = "3x3-read,3x3-paced-read,3x3-paced-local-read"
    output = output_of(tmp_path, "benchmarks", "--quick", "--peers", "etcd", "--workloads", rows, "--seconds", "0.1")
    peer = r"etcd [\d.,]+" if shutil.which("etcd") and find_spec("grpc") else "-"
    for title in ("current reads, all workers", "current read at a low rate, p50", "local read at a low rate, p50"):
        assert re.search(rf"\| {title} +\| +[\d.,]+(/s| ms) \| +{peer}", output), output


@pytest.mark.slow
def test_reads_on_postgresql_are_compared_with_a_bare_query(tmp_path: Path, database: str) -> None:
    brief = ["--rounds", "1", "--seconds", "0.05"]
    output = output_of(tmp_path, "benchmarks.postgres", "reads", "--postgresql", database, *brief)
    assert len(re.findall(r"p50( \| [\d.]+ µs){3} \|\n", output)) == 2


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="platform: the benchmark reads Linux's TCP statistics")
def test_the_idle_traffic_from_postgresql_is_counted(tmp_path: Path, database: str) -> None:
    brief = ["--workers", "2", "--idle", "3"]
    output = output_of(tmp_path, "benchmarks.postgres", "idle", "--postgresql", database, *brief)
    traffic = re.search(r"\| PostgreSQL backend \| 2 \| [\d.]+/s \| [\d.]+ % \| ([\d.]+) GB \|", output)
    assert traffic and float(traffic[1]) > 0, output


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="platform: the benchmark reads /proc")
def test_many_records_are_loaded_in_a_takeover_and_from_postgresql(tmp_path: Path, database: str) -> None:
    output = output_of(tmp_path, "benchmarks.records", "--postgresql", database, "--records", "150", "--rounds", "1")
    assert re.findall(r"\| [\d.]+ (s|MB) \|\n", output) == ["s", "s", "MB"]


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="platform: the benchmark reads /proc")
@pytest.mark.parametrize("server", ["uvicorn", "freeze"])
def test_a_web_worker_is_measured_with_and_without_coord(tmp_path: Path, server: str) -> None:
    for package in ("fastapi", "gunicorn", "sqlalchemy", "uvicorn"):
        pytest.importorskip(package)
    output = output_of(tmp_path, "benchmarks.web_memory", "--servers", server, "--seconds", "0.1")
    assert re.search(r"( \| [\d.]+ MB){2} \|\n", output), output
