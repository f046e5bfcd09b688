"""Two applications use one group in turn. The first one's schedule is not new when it returns, so it does not run."""

import coord

for name in ("invoices", "cleanup", "invoices"):
    here = coord.from_env(data_dir="shared")
    job = here.schedule(name, "0 0 1 1 *", tz="UTC", immediately=True)(lambda name=name: print("ran", name))
    with here:
        job.trigger(timeout=60)
        print(name, job.last_success() is not None)
print("exiting")
