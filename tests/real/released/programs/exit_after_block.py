"""Takes a lock once, and ends without calling `stop`."""

import coord

here = coord.from_env(data_dir="shared")
with here.lock("report"):
    print("working")
print("exiting")
