"""A worker that records plain reads and writes from several threads until its stdin ends."""

import json
import os
import random
import sys
import threading
import time

import coord
from coord.testing.history import GET, PUT, Found, History

settings = json.loads(sys.argv[1])
directory = sys.argv[2]
here = coord.from_env(**settings)


def operate(history, client, number):
    key = random.choice("abc")
    name = history.name_for(client)
    value = f"{os.getpid()} {client} {number}"
    writes = random.random() < 0.04
    # On one host, a plain read must be linearizable, so it is recorded as GET.
    operation = history.begin(time.monotonic(), name, PUT if writes else GET, key, value=value)
    try:
        if writes:
            result = {"revision": here.config.put(key, value)}
        else:
            entry = here.config.entry(key) if number % 2 else next(iter(here.config.entries(key)), None)
            result = {"found": entry and Found(entry.value, entry.revision)}
    except coord.Unavailable, coord.OutcomeUnknown:
        history.unknown(operation)
    else:
        history.ok(time.monotonic(), operation, **result)


def start_threads(stopping):
    history = History(process=str(os.getpid()), path=f"{directory}/{os.getpid()}.history")

    def run(client):
        number = 0
        while not stopping.wait(0.002):
            number += 1
            operate(history, client, number)

    threads = [threading.Thread(target=run, args=(client,)) for client in "xyz"]
    for thread in threads:
        thread.start()
    return threads


def work(wait):
    here.start(timeout=60)
    stopping = threading.Event()
    threads = start_threads(stopping)
    wait()
    stopping.set()
    for thread in threads:
        thread.join()
    here.stop()


def obey():
    print("ready", flush=True)
    for command in sys.stdin:
        if command == "fork\n":
            if not (pid := os.fork()):
                work(lambda: time.sleep(1))
                os._exit(0)
            print("forked" if os.waitpid(pid, 0)[1] == 0 else "failed", flush=True)
        else:
            local = here._caller.view.local_reads
            print("local" if local and any(map(local.find, "abc")) else "remote", flush=True)


threading.excepthook = lambda error: (threading.__excepthook__(error), os._exit(1))
work(obey)
