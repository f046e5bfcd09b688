"""Creates a group at a relative path without a terminal, as under an IDE, or under `docker exec` in a container."""

import os

import coord

for name in ("PYTEST_CURRENT_TEST", "CI"):
    os.environ.pop(name, None)
os.environ["SYSTEMD_EXEC_PID"] = str(os.getppid())  # inherited from a unit, whose session this process has left
with coord.from_env(data_dir="shared") as here, here.lock("billing"):
    print(os.path.isdir("shared"))
    print("exiting")
