"""`Poller` runs handlers and loses no wake-up, with an eventfd and with the fallback to a pipe."""

import os
import select
import threading
import time
from collections.abc import Iterator

import pytest

from coord.transports import nonblocking
from coord.transports.poller import Poller
from support.waiting import MAX_WAIT


@pytest.fixture(params=["eventfd", "pipe"])
def poller(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Poller]:
    if request.param == "pipe":
        monkeypatch.delattr(os, "eventfd")
    made = Poller()
    yield made
    made.close()


def test_a_handler_runs_when_its_descriptor_is_ready(poller: Poller) -> None:
    read_fd, write_fd = os.pipe()
    seen: list[bytes] = []
    poller.watch(read_fd, lambda: seen.append(os.read(read_fd, 100)))
    poller.poll(0.0)
    assert seen == []
    os.write(write_fd, b"x")
    poller.poll(MAX_WAIT)
    assert seen == [b"x"]
    poller.forget(read_fd)
    poller.forget(read_fd)
    os.write(write_fd, b"y")
    poller.poll(0.0)
    assert seen == [b"x"]
    os.close(read_fd)
    os.close(write_fd)


def test_a_handler_forgotten_by_an_earlier_one_does_not_run(poller: Poller) -> None:
    pipes = [os.pipe() for _ in range(2)]
    ran: list[int] = []

    def forget_the_other(me: int) -> None:
        ran.append(me)
        poller.forget(pipes[1 - me][0])

    for number, (read_fd, write_fd) in enumerate(pipes):
        poller.watch(read_fd, lambda number=number: forget_the_other(number))
        os.write(write_fd, b"x")
    poller.poll(MAX_WAIT)
    assert len(ran) == 1
    for pair in pipes:
        for fd in pair:
            os.close(fd)


def test_wakes_may_be_merged_but_are_never_lost(poller: Poller) -> None:
    rounds = 3000
    latest = [0]
    done = threading.Semaphore(0)

    def waker() -> None:
        for number in range(rounds):
            latest[0] = number + 1
            poller.wake()
            if number % 3 == 0:
                assert done.acquire(timeout=MAX_WAIT)

    thread = threading.Thread(target=waker)
    thread.start()
    seen = 0
    polls = 0
    while seen < rounds:
        poller.poll(MAX_WAIT * 3)
        polls += 1
        for number in range(seen, latest[0]):
            if number % 3 == 0:
                done.release()
        seen = latest[0]
    thread.join()
    assert polls <= rounds + 1


class WokenWhileParking(Poller):
    """Calls `wake` just before the polling thread sets the flag that shows that it is asleep."""

    @property
    def _parked(self) -> bool:
        return self._is_parked

    @_parked.setter
    def _parked(self, parked: bool) -> None:
        if parked:
            self.wake()
        self._is_parked = parked

    _is_parked = False


def test_a_wake_just_before_the_sleep_is_not_lost() -> None:
    poller = WokenWhileParking()
    started = time.monotonic()
    poller.poll(MAX_WAIT * 3)
    assert time.monotonic() - started < MAX_WAIT
    poller.close()


@pytest.mark.parametrize("has_ctypes", [True, False], ids=["ctypes", "os.write"])
def test_a_poll_returns_after_many_unread_wake_ups(
    poller: Poller, has_ctypes: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The file descriptor buffers a limited number of wake-ups. Any that do not fit are redundant."""
    if not has_ctypes:
        monkeypatch.setattr(nonblocking, "_write", None)
    assert not os.get_blocking(poller._ends.write_fd), "a write to a full pipe would hang while it holds the GIL"
    for _ in range(70_000 // 8):  # a pipe holds 64 KiB, and a wake-up has 8 bytes
        poller.park()  # only the first wake-up after this call writes
        poller.wake()
    poller._woken = False  # the file descriptor alone must end the poll
    started = time.monotonic()
    poller.poll(MAX_WAIT * 3)
    assert time.monotonic() - started < MAX_WAIT


def test_a_paused_waker_does_not_block_other_wakers(poller: Poller, monkeypatch: pytest.MonkeyPatch) -> None:
    """A thread pauses inside `wake` if a signal handler interrupts it there."""
    stands, go_on, write = threading.Event(), threading.Event(), nonblocking.write

    def write_later(fd: int, data: bytes) -> int:
        if threading.current_thread() is still:
            stands.set()
            assert go_on.wait(MAX_WAIT * 3)
        return write(fd, data)

    monkeypatch.setattr(nonblocking, "write", write_later)
    still, other = (threading.Thread(target=poller.wake) for _ in range(2))
    poller._parked = True
    still.start()
    assert stands.wait(MAX_WAIT)
    poller._parked = True
    other.start()
    other.join(MAX_WAIT)
    assert not other.is_alive()
    # The file descriptor stays open until the paused thread has written, so that no other file can reuse its number.
    fd = poller._ends.write_fd
    poller.close()
    assert os.fstat(fd)
    go_on.set()
    still.join()
    with pytest.raises(OSError, match="Bad file"):
        os.fstat(fd)


def test_a_wake_after_close_writes_nowhere(poller: Poller) -> None:
    """Another file may have reused the poller's file descriptor."""
    poller.close()
    poller.close()
    read_fd, write_fd = os.pipe()
    poller._parked = True
    poller.wake()
    os.set_blocking(read_fd, False)
    with pytest.raises(BlockingIOError):
        os.read(read_fd, 1)
    os.close(read_fd)
    os.close(write_fd)


def test_a_poller_that_cannot_be_created_leaves_no_descriptor(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*arguments: int) -> int:
        raise OSError("Too many open files")

    made, epoll = [], select.epoll
    monkeypatch.setattr(select, "epoll", lambda: made.append(epoll()) or made[-1])
    monkeypatch.setattr(os, "eventfd", fail)
    with pytest.raises(OSError, match="Too many open files"):
        Poller()
    assert [one.closed for one in made] == [True]
