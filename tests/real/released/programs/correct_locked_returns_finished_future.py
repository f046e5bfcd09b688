"""Has a `locked` function that returns a future whose work has finished."""

from concurrent.futures import ThreadPoolExecutor

import coord

here = coord.from_env(data_dir="shared")


@here.locked("report")
def render():
    with ThreadPoolExecutor() as pool:
        return pool.submit(sum, [1, 2, 3])


print(render().result())
print("exiting")
