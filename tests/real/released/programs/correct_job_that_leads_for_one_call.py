"""A decorator between `once` and `leader_only` leads for one call, so the election is free afterwards."""

import functools

import coord

with coord.from_env(data_dir="shared") as here:

    def as_leader(function):
        @functools.wraps(function)
        def wrapper():
            with here.election("maintenance").lead(timeout=60):
                return function()

        return wrapper

    @here.once("task", key="today")
    @as_leader
    @here.leader_only("maintenance")
    def task():
        return "done"

    print(task(), here.election("maintenance").leader())
    print("exiting")
