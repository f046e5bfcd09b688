"""Watch the config map for changes instead of polling, with a callback or with an iterator.

This process makes the changes itself. A watch also reports the changes of every other process in the group.
"""

import threading

import coord


def main() -> None:
    with coord.from_env(data_dir="shared") as here:
        here.config["limits/requests"] = 100

        # The callback runs on its own thread. It receives the current values first, and then every change.
        # With retry=True, a watch that meets an outage opens when the group is back, instead of raising an error.
        seen = threading.Event()

        def apply(event: coord.Event) -> None:
            print(f"callback: {event.kind} {event.key} = {event.value} at revision {event.revision}")
            if event.value == 250:
                seen.set()

        with here.config.watch("limits/", callback=apply, conflate=False, retry=True):
            here.config["limits/requests"] = 250
            here.config["unrelated"] = "not told"
            assert seen.wait(5)

        # Iterating blocks until the next event, here for at most half a second. With conflate=False, every change is
        # delivered. With conflate=True, a slow reader gets only the latest value of each key.
        watch = here.config.watch("limits/", initial=False, conflate=False, timeout=0.5)
        for number in (1, 2, 3):
            here.config["limits/requests"] = number
        last = here.config.delete("limits/requests")
        assert last
        for event in watch:
            print(f"iterating: {event.kind} {event.key} = {event.value}")
        watch.close()

        # To catch up after downtime, resume from a known revision. This works while that history is retained.
        known = here.config.put("limits/users", 5)
        here.config["limits/users"] = 6
        with here.config.watch("limits/", from_revision=known + 1, timeout=0.2) as missed:
            print("missed:", [(event.key, event.value) for event in missed])


if __name__ == "__main__":
    main()
