"""A signal handler's TimeoutError is not mistaken for a failure of etcd."""

import pytest

from support.time_limits import assert_reaches_caller


@pytest.mark.parametrize("function", ["socket.connect", "socket.sendall", "socket.recv_into"])
def test_an_interrupted_read_is_not_retried(alone, function):
    gateway = alone._caller.view.gateway

    def read():
        for _ in range(20):  # a background thread may return a connection in between
            for _, connection in gateway._idle.copy():
                gateway._interrupt(connection)
            alone.config.get("key", linearizable=True)

    alone.config["key"] = 1
    assert_reaches_caller(read, function)
    assert alone.config["key"] == 1
