"""Redirects an application's coordinator to an empty in-memory group, so that tests do not touch the real group."""

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from coord._backends.client import ClientBackend
from coord._backends.host import attach_address
from coord._consensus.wire.client_messages import CLIENT_NAME_BYTES_MAX
from coord._coordinator.coordinator import Coordinator, backend_of, set_backend
from coord._entry_points.node import Node
from coord._extensions.jobs.controls import RUN_TRIGGERED
from coord._features.calls.caller import caller_of
from coord._features.elections.redeclared import replaceable_hooks
from coord._lifecycle.lifecycle import Lifecycle
from coord._lifecycle.serving import KitMode
from coord._logs.logs import Log
from coord.aio import coordinator as aio
from coord.options import for_member
from coord.testing.jobs import run_triggered

_log = Log("coord.host")


@contextmanager
def in_memory(coordinator: Coordinator | aio.Coordinator, *, serve: bool = True) -> Iterator[Node]:
    """Make `coordinator` a client of a new, empty in-memory group for the duration of the block.

    Its decorators, callbacks and handles use that group. It starts at its first use, and may be stopped and started
    again without losing the group's data. The block receives the group's only member, which can act as another worker.
    Scheduled jobs run only when they are called or triggered, so that a test does not depend on the time of day.
    Transactions are recovered only by `transactions.resolve`, so no background thread connects to a database. Declaring
    a leader function or election callback again replaces its declarations from earlier blocks. If a test creates a
    candidate without a leader function or callback, close it at the end of the test.

    A test may replace `open` with `mock_open` around calls of coord. Outside this block, the first call imports
    `prometheus_client`, and that import fails under such a mock. Import it at the top of the test module.

    serve: whether leader functions, `leader_only` loops and shard functions run. By default they start with the first
        use of the coordinator, such as a lock. With False, not even `start()` or a plugin starts them.

    A running coordinator is stopped first. After the block it is stopped and has its own settings again, so a stray
    call raises `ClosedError` instead of reaching the real group. A handle that uses the test run's temporary group
    returns to that group instead. Raises TypeError if it is not a coordinator.
    """
    handle = coordinator.sync if isinstance(coordinator, aio.Coordinator) else coordinator
    if not isinstance(handle, Coordinator):
        raise TypeError(f"in_memory expects a coordinator, such as the result of coord.from_env, not {handle!r}.")
    with ExitStack() as stack:
        address = attach_address(stack.enter_context(tempfile.TemporaryDirectory(prefix="coord-")))
        member = Node("test", bind=address, group=handle.group, options=for_member(handle.options), registry=None)
        stack.enter_context(member)
        stack.enter_context(_redirected(handle, address, serve))
        stack.enter_context(replaceable_hooks(caller_of(handle)))
        yield member


@contextmanager
def _redirected(handle: Coordinator, address: str, serve: bool) -> Iterator[None]:
    caller, backend = caller_of(handle), backend_of(handle)
    # In a nested block, the coordinator has been running in the outer block's group.
    is_running = caller.loop is not None and caller.loop.running
    if is_running and not (caller.serving.test_kit or caller.lifecycle.group_choice.data_dir()):
        _log.warning(
            "%r was already running in its real group. It has now been stopped, and its watches have ended. To keep "
            "tests away from the real group, pass lazy=True and do not use the coordinator at import time.",
            handle,
        )
    handle.stop()
    name = caller.name
    owner = caller.owner
    lifecycle = caller.lifecycle
    caller.lifecycle = Lifecycle(caller)
    client = ClientBackend(handle, (address,), name=name[:CLIENT_NAME_BYTES_MAX].replace("~", "-"))
    caller.lifecycle.make_restartable(lazy=True, attach=True)
    caller.reset_lifetime(forked=False)
    set_backend(handle, client)
    test_kit = caller.serving.test_kit
    caller.serving.test_kit = KitMode.IN_MEMORY if serve else KitMode.IN_MEMORY_WITHOUT_SERVING
    triggered = RUN_TRIGGERED.get(caller)
    RUN_TRIGGERED.set(caller, run_triggered)
    try:
        yield
    finally:
        client.stop()
        caller.reset_lifetime(forked=False)
        caller.rename(name, owner)
        caller.lifecycle = lifecycle
        caller.serving.test_kit = test_kit
        caller.serving.forget_requests()  # a later test must not serve in the real group
        RUN_TRIGGERED.set(caller, triggered)
        set_backend(handle, backend)
        if lifecycle.group_choice.data_dir():
            lifecycle.reopen()  # for the `setUpTestData` of the next class
