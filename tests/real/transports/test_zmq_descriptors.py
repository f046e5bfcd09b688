"""A context records only libzmq's own file descriptors, because every forked child closes them."""

import os
import select
import sys

import pytest
import zmq

from coord.transports.zmq_descriptors import TrackedContext

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the descriptors are tracked only on Linux")


@pytest.mark.parametrize(
    ("owner", "step"), [(zmq.Context, "__init__"), (zmq.Context, "socket"), (zmq.Socket, "monitor")]
)
def test_an_event_loop_that_another_thread_opens_meanwhile_is_not_recorded(owner, step, monkeypatch):
    original, polls = getattr(owner, step), [select.epoll()]

    def interrupted(*arguments, **options):
        # The new poll gets the number that was predicted for libzmq, and libzmq gets that of the old one.
        polls.append(select.epoll())
        polls.pop(0).close()
        return original(*arguments, **options)

    monkeypatch.setattr(owner, step, interrupted)
    with TrackedContext() as context, context.socket(zmq.DEALER) as dealer:
        dealer.monitor("inproc://monitor", zmq.EVENT_CONNECTED)
        monkeypatch.undo()
        with polls[0] as poll:
            assert poll.fileno() not in context.descriptors


def test_an_event_loop_in_the_place_of_a_thread_of_libzmq_is_not_recorded(monkeypatch):
    original = zmq.Context.socket

    def interrupted(*arguments, **options):
        # The new poll gets the second predicted number, and libzmq's first poll gets the number of the old one.
        first = os.eventfd(0)
        polls.append(select.epoll())
        os.close(first)
        polls.pop(0).close()
        return original(*arguments, **options)

    with TrackedContext() as context:
        gaps = [os.eventfd(0) for _ in range(2)]
        polls = [select.epoll()]
        for gap in gaps:
            os.close(gap)
        monkeypatch.setattr(zmq.Context, "socket", interrupted)
        with context.socket(zmq.DEALER), polls[0] as poll:
            assert poll.fileno() not in context.descriptors
