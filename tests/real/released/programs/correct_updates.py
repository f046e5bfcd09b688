"""Updates keys with a shared default that stays unchanged, and with a function that returns its changed argument."""

import coord

NO_HOSTS = []


def add_backup(hosts):
    hosts.append("backup")
    return hosts


with coord.from_env(data_dir="shared") as here:
    for region in ("eu", "us"):
        print(here.config.update(f"hosts/{region}", lambda hosts: [*hosts, "main"], default=NO_HOSTS))
    print(here.config.update("hosts/eu", add_backup))
    print(here.config.update("hosts/asia", add_backup, default=[]))
    print(here.config.update("hosts/africa", add_backup, default=[]))
    print("exiting")
