"""Has an `on_leader` function that cannot learn of the end of its term."""

import coord

here = coord.from_env(data_dir="shared")
print("exiting")
here.on_leader(lambda: None)
