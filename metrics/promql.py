"""PromQL fragments shared by the alert rules and the dashboard.

Every worker on a machine exports the same series, so Prometheus may scrape one node through several targets. Queries
therefore reduce the targets of a node to one series before they add or match anything. They list the labels to keep,
because each installation has its own target labels.

No query compares a timestamp metric with `time()`, because a host's clock may differ from that of Prometheus.
"""

#: How far before a window `increase` searches for a counter's previous value, in case scrapes were interrupted.
_MAX_SCRAPE_GAP = "1h"
#: The kinds of `coord_problem` that are deliberate or usually need no action. The metric has no label for the severity.
NOTICE_KINDS = ("member behind", "unknown", "delayed", "failed keys", "paused")
#: The current time on a member's own clock, unless its loop is stalled.
LAST_TURN = "coord_loop_last_turn_timestamp_seconds"


def per_node(expression: str, *labels: str) -> str:
    """Return a query that deduplicates `expression`, because several targets may export the same node.

    The result has one series for each combination of node and `labels`.
    """
    return f"max by ({', '.join(('group', 'node', *labels))}) ({expression})"


def per_group(expression: str, *labels: str) -> str:
    """Return the sum over the nodes of each group, counting every node once."""
    return f"sum by ({', '.join(('group', *labels))}) ({per_node(expression, *labels)})"


def increase(counter: str, window: str, *labels: str) -> str:
    """Return a query for the increase of `counter` over `window`, grouped by node and `labels`.

    PromQL's increase() ignores the value with which a series first appears, so it misses a lock that is used once or a
    hook that raises before the first scrape. It is used here only if the counter was reset within the window.
    """
    current = f"max_over_time({counter}[{window}])"
    previous = f"last_over_time({counter}[{_MAX_SCRAPE_GAP}] offset {window})"
    node = ", ".join(("group", "node", *labels))
    cases = (
        f"increase({counter}[{window}]) > 0 and resets({counter}[{window}]) > 0",
        f"{current} - {previous} >= 0",
        # A new target of a known node continues from the value that the node's other targets showed.
        f"{current} - on ({node}) group_left () {per_node(previous, *labels)} >= 0",
        current,
    )
    return per_node(" or ".join(f"({case})" for case in cases), *labels)


def quantile(fraction: float, buckets: str, window: str) -> str:
    """Return a quantile of the histogram `buckets` over `window`, for each node."""
    return f"histogram_quantile({fraction}, {per_node(f'rate({buckets}[{window}])', 'le')})"


def stalled(selector: str = "") -> str:
    """Return a query for the members whose loop has not run for 90 s. `selector` is a label filter in braces."""
    last_turn = LAST_TURN + selector
    # Without a scrape in the window, the latest sample would be compared with itself.
    progress = f"abs({last_turn} - {last_turn} offset 90s) and count_over_time({last_turn}[90s])"
    # Each scrape converts the time from the monotonic clock, so even a stalled member's value varies slightly.
    return f"{per_node(progress)} < 0.5"


def per_job(gauge: str, last_success: str) -> str:
    """Return a query for the highest value of `gauge` per job. Nodes that do not yet know about the job's latest
    successful run are ignored."""
    up_to_date = f"{last_success} == on (group, name) group_left () max by (group, name) ({last_success})"
    return f"max by (group, name) ({gauge} and {up_to_date})"


def per_schedule(gauge: str, selector: str = "") -> str:
    """Return `gauge` for each schedule, in the same way as `per_job`. `selector` is a label filter in braces.

    A member without a Raft leader is ignored, because it does not see runs start.
    """
    connected = "({} unless on (group, node) coord_raft_has_leader == 0)".format
    return per_job(connected(gauge + selector), connected("coord_schedule_last_success_timestamp_seconds" + selector))


def replicated(gauge: str) -> str:
    """Return a query for `gauge` that ignores members without a Raft leader, because their state is outdated."""
    return f"{gauge} and on (group, node) coord_raft_has_leader == 1"


def failing_keys(gauge: str) -> str:
    """Return a query for each job's failing keys. It ignores nodes without a leader, whose count is outdated."""
    return f"max by (group, name) ({gauge} unless on (group, node) coord_raft_has_leader == 0)"


def election_has_leader(selector: str = "") -> str:
    """Return a query that is 1 for elections with a leader and 0 otherwise. `selector` is a label filter in braces.

    A client reports only whether it is the leader itself.
    """
    on_members = replicated(f"coord_election_has_leader{selector}")
    return f"max by (group, name) (({on_members}) or coord_election_is_leader{selector})"
