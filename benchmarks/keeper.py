"""A supervisor process that cleans up after a benchmark run, even if the run is killed.

Each child program and the temporary directory have their own supervisor, which is connected to the run by a socket.

`keeper.py FD COMMAND...` starts the command and sends its process ID over the socket. It treats each received byte as a
signal number to forward, and kills the command when the socket closes. `keeper.py FD --directory` creates a temporary
directory, sends its path, and removes the directory when the socket closes.

This script runs without site packages, so it can import only the standard library.
"""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time

#: How long to retry removing the directory. A killed process may keep writing to it for a moment.
SWEEP_SECONDS = 10.0


def run(link: socket.socket, command: list[str]) -> int:
    process = subprocess.Popen(command)

    def obey() -> None:
        # If the run dies, recv() returns end of file, or raises an error if the run left data unread.
        with contextlib.suppress(ConnectionError):
            link.sendall(process.pid.to_bytes(4, "little"))
            while order := link.recv(1):
                process.send_signal(order[0])
        process.send_signal(signal.SIGKILL)

    # Only the parent that waits for the process can signal it without the risk that its ID has been reused.
    threading.Thread(target=obey, daemon=True).start()
    return process.wait()


def lend_directory(link: socket.socket) -> int:
    directory = tempfile.mkdtemp(prefix="coord-benchmark-")
    with contextlib.suppress(ConnectionError):
        link.sendall(directory.encode())
        link.recv(1)
    deadline = time.monotonic() + SWEEP_SECONDS
    while os.path.exists(directory) and time.monotonic() < deadline:
        shutil.rmtree(directory, ignore_errors=True)
        time.sleep(0.01)
    return int(os.path.exists(directory))


def main() -> int:
    link = socket.socket(fileno=int(sys.argv[1]))
    if sys.argv[2] == "--directory":
        return lend_directory(link)
    return run(link, sys.argv[2:])


if __name__ == "__main__":
    # Skip exit handlers, because the thread that forwards signals may still be running.
    code = main()
    os._exit(code if code >= 0 else 128 - code)
