"""Another service temporarily listens at a member's address, such as a web server or a proxy without a backend."""

import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import coord
from support.ports import free_port
from support.waiting import MAX_WAIT, until

HTTP = b"HTTP/1.1 400 Bad Request\r\n\r\n"


class OtherService:
    """Sends a fixed response to each connection, and closes it."""

    def __init__(self, port: int, answer: bytes) -> None:
        self.callers, self._over = 0, False
        self._answer = answer
        self._listener = socket.create_server(("127.0.0.1", port))
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def _serve(self) -> None:
        while True:
            connection, _ = self._listener.accept()
            with connection:
                if self._over:
                    return
                self.callers += 1
                connection.recv(10)
                connection.sendall(self._answer)

    def close(self) -> None:
        self._over = True
        socket.create_connection(self._listener.getsockname()).close()
        self._thread.join()
        self._listener.close()


@pytest.mark.parametrize("keys", [None, coord.Keys("17" * 32)], ids=["plain", "with keys"])
@pytest.mark.parametrize("answer", [HTTP, b"SSH-2.0-OpenSSH_9.2\r\n", b""], ids=["web server", "ssh", "hangs up"])
def test_the_client_connects_once_the_member_listens(answer: bytes, keys: coord.Keys | None) -> None:
    port = free_port()
    address, service = f"tcp://127.0.0.1:{port}", OtherService(port, answer)
    with ThreadPoolExecutor(1) as other:
        attached = other.submit(coord.connect, address, keys=keys, timeout=MAX_WAIT)
        until(lambda: service.callers, "the first attempt")
        # Long enough to observe the backoff. A slow machine only reduces the number of attempts.
        pause = threading.Event()
        pause.wait(1.5)
        assert not attached.done()
        assert service.callers < 40
        service.close()
        with coord.Node("a", bind=address, peers={"a": address}, data_dir=None, keys=keys, registry=None) as node:
            node.config["x"] = 1
            with attached.result() as client:
                assert client.config["x"] == 1
