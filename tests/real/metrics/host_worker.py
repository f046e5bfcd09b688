"""A worker of `coord.open` or a client, with the default registry.

It is controlled like `support.member_program`, but serves one request at a time on its main thread, so that it can fork
and exit as an application does.
"""

import json
import logging
import multiprocessing
import os
import resource
import select
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from prometheus_client import REGISTRY, CollectorRegistry, generate_latest, multiprocess

import coord
from real.opening.worker import Worker
from support.member_program import answer, say


class ScrapedWorker(Worker):
    def __init__(self, here, registry):
        self._node = self._opened = here
        self._registry, self._holds = registry, {}

    def package_file(self):
        return coord.__file__

    def scrape(self):
        return generate_latest(self._registry).decode()

    def work(self, rounds):
        """Hold the lock "orders" and run the job "report", `rounds` times."""
        for _ in range(rounds):
            with self._node.lock("orders"):
                pass
            assert self._node.once("report", key=uuid.uuid4().hex, on_busy="wait")(lambda: True)()

    def work_forever(self):
        def work():
            with suppress(coord.ClosedError):
                while True:
                    self.work(1)
                    time.sleep(0.02)

        threading.Thread(target=work, daemon=True).start()

    def hold_each(self, names):
        # Concurrent requests share a sync of the log.
        with ThreadPoolExecutor(32) as pool:
            list(pool.map(lambda name: self._node.lock(name).acquire().release(), names))

    def become_busy(self):
        """Lead the election "cron", hold the lock "busy" and wait for it, and run the job "endless"."""
        self._node.election("cron").volunteer()
        self.take("busy")
        job = self._node.once("endless", key="monday")(lambda: threading.Event().wait())
        for function in (self._node.lock("busy").acquire, job):
            threading.Thread(target=function, daemon=True).start()

    def own_items(self, count):
        self._node.shards("mail", count=count).on_assigned(lambda shard: shard.stopping.wait())

    def remove_plan(self):
        self._node.config.delete("coord/shards/mail/plan")

    def fork_worker(self):
        """Fork as a web server does, and return the child's process id. The child exits after its parent."""
        parent = os.getpid()
        if child := os.fork():
            return child
        while os.getppid() == parent:
            time.sleep(0.2)
        os._exit(0)

    def in_children(self, count, method, **arguments):
        """Call `method` in `count` forked children of `multiprocessing`, which then exit. Return the results."""
        children = {}
        for _ in range(count):
            reader, writer = multiprocessing.Pipe(duplex=False)
            child = multiprocessing.get_context("fork").Process(target=self._reply, args=(writer, method, arguments))
            child.start()
            writer.close()
            children[child] = reader
        results = [reader.recv() for reader in children.values()]
        for child in children:
            child.join()
        return results

    def _reply(self, writer, method, arguments):
        writer.send(getattr(self, method)(**arguments))

    def work_and_exit(self, rounds, stop):
        self.work(rounds)
        if stop:
            self.stop()
            os._exit(0)
        sys.exit()

    def free_disk(self):
        _, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (hard, hard))

    def threads(self):
        return sorted(thread.name for thread in threading.enumerate())


def main():
    settings = json.loads(sys.argv[1])
    logging.basicConfig(level=logging.INFO, format="%(created).4f %(name)s %(message)s")
    settings["options"] = coord.Options(**settings["options"])
    multiprocess_page = settings.pop("multiprocess_page", None)
    served = CollectorRegistry() if multiprocess_page == "new registry" else REGISTRY
    if multiprocess_page:
        multiprocess.MultiProcessCollector(served)
    if "addresses" in settings:
        del settings["data_dir"]
        here = coord.connect(**settings, registry=REGISTRY)
    else:
        here = coord.open(**settings)
    worker = ScrapedWorker(here, served)
    say(started=os.getpid())
    with open(0, "rb", buffering=0, closefd=False) as requests:
        # Under gevent, select lets other greenlets run, and readline does not.
        while select.select([requests], [], []) and (line := requests.readline()):
            request = json.loads(line)
            answer(request["call"], getattr(worker, request["do"]), request["arguments"])


if __name__ == "__main__":
    main()
