"""`coord bench`: measures the group's throughput and latency from this machine, and checks them against thresholds.

The load comes from a `coord.connect` client in this process. `coord.cli.diagnostics.load` generates and measures it.
"""

import argparse
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
lazy import threading
lazy from dataclasses import asdict, dataclass

from coord._backends.control.errors import FAILED, OK, USAGE, CommandError
from coord.cli.flags import add_node_arguments, add_timeout, seconds
from coord.cli.output import DIM, GREEN, RED, Canvas, bar, print_json, style, table
from coord.cli.subparsers import Subparsers
lazy from coord._entry_points.client import Client, connect
lazy from coord._platform.clock import clock
lazy from coord._platform.own_threads import new_thread
lazy from coord.cli.connection.in_process import start_client
lazy from coord.cli.connection.selection import selected
lazy from coord.cli.diagnostics import load
lazy from coord.cli.diagnostics.load import Histogram, Result

CALLS = {"put": load.puts, "read": load.reads, "lock": load.own_lock}
#: Prefix of all keys and locks that the benchmark uses. It deletes the keys at the end.
PREFIX = "coord/bench/"
#: Number of keys to delete per transaction.
_DELETE_BATCH_KEYS = 100
_QUANTILES = (0.5, 0.99, 0.999)
_CALLERS_MAX = 1000
#: Default thresholds, which a group meets even on the slowest disks that are reasonable for production.
_MIN_RATE, _MAX_P99_SECONDS = 100.0, 0.1
#: Default threshold with --rate: the fraction of the requested rate that the group must sustain.
_MIN_RATE_FRACTION = 0.9
#: Upper bounds of the histogram buckets, in seconds.
_STEPS = [step * 10.0**power for power in range(-6, 3) for step in (1, 2, 5)]
_BAR_WIDTH = 40
_DRAW_SECONDS = 0.1


def add_parser(subparsers: Subparsers) -> None:
    parser = subparsers.add_parser(
        "bench",
        help="measure the group's throughput and latency",
        description="Put load on the group for a few seconds, and measure throughput and latency. The load is real and "
        f"affects other clients. The benchmark writes keys under {PREFIX!r} and deletes them afterwards.",
        epilog="exit codes: 0 all thresholds were met, 1 a threshold was missed",
    )
    parser.add_argument(
        "call",
        choices=CALLS,
        nargs="?",
        default="put",
        help="operation to measure (reads are linearizable); default: put",
    )
    parser.add_argument(
        "--callers", type=_callers, default=16, metavar="N", help="number of concurrent callers; default: 16"
    )
    parser.add_argument(
        "--seconds", type=_run_seconds, default=5.0, metavar="DURATION", help="how long to run; default: 5"
    )
    parser.add_argument(
        "--rate",
        type=_positive,
        metavar="N",
        help="start N calls per second without waiting for earlier responses, as independent users would; "
        "default: each caller starts its next call when the previous one returns",
    )
    parser.add_argument(
        "--min-rate",
        type=_positive,
        metavar="N",
        help=f"fail if throughput is below N responses per second; default: {_MIN_RATE:g}, "
        f"or {100 * _MIN_RATE_FRACTION:g}%% of --rate",
    )
    parser.add_argument(
        "--max-p99",
        type=seconds,
        default=_MAX_P99_SECONDS,
        metavar="DURATION",
        help=f"fail if the p99 latency is higher than this; default: {_MAX_P99_SECONDS:g}",
    )
    add_node_arguments(parser)
    add_timeout(parser)
    parser.set_defaults(func=measure, keeps_running=True)


def _connect(args: argparse.Namespace) -> Client:
    if selected(args).store:
        selected(args).connect().close()  # reports a group that it creates
        return start_client(selected(args).settings(), args.timeout)
    with selected(args).connect() as node:
        status = node.call("status")
    addresses = [member["address"] for member in status["members"] if member["address"]]
    if not addresses:
        raise CommandError(
            f"Member {status['name']!r} has no listen address, so clients cannot reach it. Start it with --bind.", USAGE
        )
    return connect(addresses, group=status["group"], keys=selected(args).settings().load_keys(), timeout=args.timeout)


def measure(args: argparse.Namespace) -> int:
    with _connect(args) as client:
        try:
            with _progress(args.call, args.seconds):
                result = _load(args, client)
        finally:
            _clean_up(client)
    bounds = _check_thresholds(args, result)
    if args.output == "json":
        _print_json(args.call, result, bounds)
    else:
        _print(args.call, result, bounds)
    return OK if all(bound.kept for bound in bounds) else FAILED


@dataclass(frozen=True)
class Bound:
    """A measured value and the threshold that it must meet."""

    name: str
    found: float
    bound: float
    kept: bool


def _check_thresholds(args: argparse.Namespace, result: Result) -> list[Bound]:
    least = args.min_rate or (_MIN_RATE_FRACTION * args.rate if args.rate else _MIN_RATE)
    p99, failed = result.took.quantile(0.99), result.failed.total()
    return [
        Bound("rate", result.rate, least, result.rate >= least),
        Bound("p99", p99, args.max_p99, p99 <= args.max_p99),
        Bound("failed", failed, 0, failed == 0),
    ]


def _print_json(call: str, result: Result, bounds: Sequence[Bound]) -> None:
    took = result.took
    print_json(
        {
            "call": call,
            "rate": result.rate,
            **{f"p{100 * each:g}": took.quantile(each) for each in _QUANTILES},
            "failed": dict(result.failed),
            "longest": took.longest,
            "calls": len(took),
            "histogram": [{"within": step, "calls": count} for step, count in _steps(took)],
            "bounds": [asdict(bound) for bound in bounds],
            "verdict": "pass" if all(bound.kept for bound in bounds) else "fail",
        }
    )


def _print(call: str, result: Result, bounds: Sequence[Bound]) -> None:
    took = result.took
    header = (call, "calls/s", "p50", "p99", "p99.9", "max", "failed")
    times = [_ms(each) for each in (*map(took.quantile, _QUANTILES), took.longest)]
    row = ["", f"{result.rate:.0f}", *times, str(result.failed.total())]
    for line in table(header, [row], frozenset(header)):
        print(line)
    steps = _steps(took)
    most = max((count for _, count in steps), default=1)
    rows = [[f"{1000 * step:g} ms", str(count), bar(count / most, _BAR_WIDTH, sys.stdout)] for step, count in steps]
    print()
    for line in table(("within", "calls", ""), rows, frozenset(("within", "calls"))):
        print(line)
    print()
    rate, p99, failed = bounds
    texts = (
        f"{rate.found:.0f} calls per second (minimum: {rate.bound:.0f})",
        f"p99 latency {_ms(p99.found)} (maximum: {_ms(p99.bound)})",
        f"{failed.found:.0f} failed calls (none allowed)",
    )
    for bound, text in zip(bounds, texts, strict=True):
        print(f"{style('PASS', GREEN) if bound.kept else style('FAIL', RED)}  {text}")


def _ms(duration: float) -> str:
    return f"{1000 * duration:.2f} ms"


def _steps(took: Histogram) -> list[tuple[float, int]]:
    """Return the upper bound and call count of each bucket, omitting empty buckets at both ends."""
    within = [took.within(step) for step in _STEPS]
    counts = [later - earlier for earlier, later in zip([0, *within], within, strict=False)]
    some = [number for number, count in enumerate(counts) if count]
    return list(zip(_STEPS, counts, strict=True))[some[0] : some[-1] + 1] if some else []


@contextmanager
def _progress(call: str, duration: float) -> Iterator[None]:
    """Draw a progress bar while the `with` block runs, if stderr is a terminal; stdout is for the results."""
    canvas, over, started_at = Canvas(sys.stderr), threading.Event(), clock()

    def draw() -> None:
        while not over.wait(_DRAW_SECONDS):
            passed = min(duration, clock() - started_at)
            filled = bar(passed / duration, _BAR_WIDTH, sys.stderr)
            canvas.draw([f"{call}  {filled}  {style(f'{passed:.1f} of {duration:g} s', DIM, sys.stderr)}"])

    if not canvas.live:
        yield
        return
    thread = new_thread(draw, name="progress", daemon=False)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()
        canvas.erase()
        canvas.finish()


def _load(args: argparse.Namespace, client: Client) -> Result:
    target = load.CoordTarget(client, PREFIX)
    if args.rate:
        return load.open_loop(lambda: CALLS[args.call](target), args.rate, args.callers, args.seconds)
    return load.closed_loop(lambda: CALLS[args.call](target), args.callers, args.seconds)


def _clean_up(client: Client) -> None:
    keys = client.config.keys(PREFIX)
    for start in range(0, len(keys), _DELETE_BATCH_KEYS):
        with client.config.transaction() as change:
            for key in keys[start : start + _DELETE_BATCH_KEYS]:
                change.delete(key)


def _callers(text: str) -> int:
    if not text.isdecimal() or not 1 <= int(text) <= _CALLERS_MAX:
        raise argparse.ArgumentTypeError(f"{text!r} is not an integer from 1 to {_CALLERS_MAX}")
    return int(text)


def _run_seconds(text: str) -> float:
    if not 0 < (value := seconds(text)) <= 1e6:
        raise argparse.ArgumentTypeError(f"the value must be greater than 0 and at most 1000000 s, got {text}")
    return value


def _positive(text: str) -> float:
    if not 0 < float(text) <= 1e6:
        raise argparse.ArgumentTypeError(f"the value must be greater than 0 and at most 1000000, got {text}")
    return float(text)
