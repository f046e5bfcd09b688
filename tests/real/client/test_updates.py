"""Concurrent updates of one key: none is lost, and no client starves."""

import threading
import time
from collections.abc import Callable

import pytest

import coord
from real.client.group import ClientGroup
from support.waiting import until

#: The lock at which updates of "count" queue.
UPDATE_LOCK = "update:count"


def test_a_slow_updater_does_not_starve(three: ClientGroup) -> None:
    clients = [three.client(f"client-{number}") for number in range(9)]
    done, over = [0] * len(clients), threading.Event()

    def slow(count: int) -> int:
        time.sleep(0.02)  # long enough for another client to write first each time
        return count + 1

    def work(number: int) -> None:
        while not over.is_set():
            clients[number].config.update("count", (lambda count: count + 1) if number else slow, default=0)
            done[number] += 1

    threads = [threading.Thread(target=work, args=(number,)) for number in range(len(clients))]
    for thread in threads:
        thread.start()
    try:
        until(lambda: done[0] >= 3 and all(done), "every client to complete its updates")
    finally:
        over.set()
        for thread in threads:
            thread.join()
    assert clients[0].config.get("count", linearizable=True) == sum(done), "an update was lost"


def test_a_partitioned_holder_of_the_update_lock_delays_others_only_briefly(
    make_clients: Callable[..., ClientGroup],
) -> None:
    three = make_clients()
    client, silent = three.client(), three.client("silent")
    client.config["count"] = 0
    silent.lock(UPDATE_LOCK).acquire()
    silent.cut_off()
    calls = []

    def add(count: int) -> int:
        calls.append(count)
        if len(calls) == 1:
            three.leader().config["count"] = 10
        return count + 1

    assert client.config.update("count", add, timeout=15.0) == 11
    assert calls == [0, 10]


def test_the_update_lock_is_released_after_an_error(three: ClientGroup) -> None:
    client = three.client()
    client.config["count"] = 0
    calls = []

    def add(count: int) -> int:
        calls.append(count)
        if len(calls) == 1:
            three.leader().config["count"] = 10
            return 1
        assert client.lock(UPDATE_LOCK).locked(), "the retry does not hold the update lock"
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        client.config.update("count", add)
    until(lambda: not client.lock(UPDATE_LOCK).locked(), "the update lock to be released")


def test_a_key_of_another_session_is_not_waited_for(three: ClientGroup) -> None:
    client, owner = three.client(), three.client("owner")
    owner.config.put("k", 1, ephemeral=True)
    with pytest.raises(coord.Conflict):
        client.config.update("k", lambda value: value + 1)
