"""A tour of the config map: a replicated dict whose writes return once a majority has them on disk.

All processes that use the directory `shared` see the same map, and the map survives their restarts.
"""

import coord


def main() -> None:
    with coord.from_env(data_dir="shared") as here:
        config = here.config

        # Use it like a dict.
        config["db/url"] = "postgres://10.0.0.5/orders"
        config["db/pool"] = {"min": 2, "max": 10}
        print("db/url is", config["db/url"])
        print("keys under db/:", config.keys(prefix="db/"))

        # Reads return a copy, so modifying the result does not change the map.
        config["db/pool"]["max"] = 99
        print("db/pool is still", config["db/pool"])

        # update() is atomic, so no change is lost if two processes update the same key.
        for _ in range(3):
            config.update("jobs/done", lambda done: done + 1, default=0)
        print("jobs/done is", config["jobs/done"])

        # compare_and_set() writes only if the key has not changed since it was read.
        entry = config.entry("db/url")
        assert entry is not None
        config.compare_and_set("db/url", "postgres://10.0.0.6/orders", revision=entry.revision)
        try:
            config.compare_and_set("db/url", "postgres://10.0.0.7/orders", revision=entry.revision)
        except coord.Conflict as conflict:
            print("refused:", conflict)

        config.delete("feature/new-checkout")  # left by an earlier run of this example

        # A transaction applies all of its changes at one revision, or none of them.
        with config.transaction() as change:
            change.require_revision("feature/new-checkout", coord.ABSENT)
            change.put("feature/new-checkout", True)
            change.delete("db/pool")
        print("at revision", change.revision, "the map is", dict(config.snapshot()))


if __name__ == "__main__":
    main()
