"""Uses names that resemble an object's address, a template or one of coord's reserved names."""

import coord

here = coord.from_env(data_dir="shared")


@here.locked("cache/{eu}")
def refresh(customer):
    print("refreshed", customer)


refresh("ada")
for name in ("wallet/0x7f3a9c", "Ada <ada@example.org>", "once-a-day", "updates:eu"):
    with here.lock(name):
        print("locked", name)
print("ran:", here.once("flash", key="block at 0x7f00")(list).run().outcome)
print("exiting")
