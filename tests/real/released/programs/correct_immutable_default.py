"""Updates a key with a default that is an immutable dict, like those of werkzeug and frozendict."""

import coord


class Frozen(dict):
    def __setitem__(self, key, value):
        raise TypeError("immutable")


with coord.from_env(data_dir="shared") as here:
    print(here.config.update("pool", lambda pool: {**pool, "max": 10}, default=Frozen(min=2)))
    print("exiting")
