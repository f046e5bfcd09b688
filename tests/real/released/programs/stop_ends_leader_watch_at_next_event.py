"""A leader checks `stopping` at each event of a watch, and cleans up after its loop."""

import threading

import coord

here = coord.from_env(data_dir="shared")
is_watching = threading.Event()
has_ended = threading.Event()


def write_ticks():
    while not has_ended.wait(0.5):
        here.config["tick"] = True


@here.on_leader
def lead(leadership):
    ticker = threading.Thread(target=write_ticks)
    ticker.start()
    try:
        with here.config.watch("tick") as events:
            for _ in events:
                if leadership.stopping.is_set():
                    break
                is_watching.set()
        print("flushed")
    finally:
        has_ended.set()
        ticker.join()


with here:
    is_watching.wait()
    print("exiting")
