"""Stops coordinators. `procedure` has the steps, and `exits` and `sigterm` run them when the process ends."""
