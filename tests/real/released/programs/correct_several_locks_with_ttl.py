"""Takes two locks with a TTL after a wait for the second, renews them, and enters them again."""

import threading
import time

import coord

here = coord.from_env(data_dir="shared")


def release_when_awaited(hold):
    while not here.lock(hold.name).describe().waiting:
        time.sleep(0.01)
    hold.release()


rival = threading.Thread(target=release_when_awaited, args=[here.lock("b").acquire()])
rival.start()
with here.locks("a", "b", ttl=600, reentrant=True) as holds:
    for hold in holds.values():
        hold.renew()
    with here.locks("a", "b", ttl=0.1, reentrant=True) as inner:
        print(inner == holds, [hold.held() for hold in inner.values()])
rival.join()
print([here.lock(name).locked() for name in "ab"])
print("exiting")
