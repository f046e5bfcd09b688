"""A member process whose application holds the GIL on demand. It takes commands as JSON lines."""

import ctypes
import threading

import coord
from support.member_program import Served, main


class Host(Served):
    """The requests that a test can send to the process."""

    def __init__(self, node: coord.Node) -> None:
        super().__init__(node)
        self._calm = threading.Event()
        self._threads: list[threading.Thread] = []

    def begin_load(self, threads: int, call: float, pause: float) -> None:
        """Start `threads` CPU-bound threads, which run until `end_load`. If `call` is not 0, one more thread
        repeatedly holds the GIL in a C call for `call` seconds."""
        self._calm.clear()
        work = [threading.Thread(target=self._compute, daemon=True) for _ in range(threads)]
        if call:
            work.append(threading.Thread(target=self._hold, args=(int(call * 1e6), pause), daemon=True))
        for thread in work:
            thread.start()
        self._threads = work

    def end_load(self) -> None:
        self._calm.set()
        for thread in self._threads:
            thread.join()

    def _compute(self) -> None:
        number = 1
        while not self._calm.is_set():
            for _ in range(10_000):
                number = number * 1_103_515_245 % 2_147_483_647

    def _hold(self, microseconds: int, pause: float) -> None:
        # PyDLL, unlike CDLL, holds the GIL.
        sleep = ctypes.PyDLL(None).usleep
        while not self._calm.wait(pause):
            sleep(microseconds)


if __name__ == "__main__":
    main(serving=Host)
