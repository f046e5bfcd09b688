"""A script that does not serve runs a job above `leader_only` twice, and then calls a `leader_only` function."""

import coord

here = coord.from_env(data_dir="shared")


@here.once("cleanup", lock_per_key=True)
@here.leader_only("leader")
def cleanup(key):
    return key


print(cleanup(key="monday"), cleanup(key="tuesday"))
print(here.leader_only("leader")(lambda: "led")(), here.election("leader").leader().name == here.name)
print("exiting")
