"""Uses a name that coord reserves."""

import coord

here = coord.from_env(data_dir="shared")

with here.lock("once:report"):
    print("reported")
print("exiting")
