"""A Raft implementation without side effects. `core.Core` runs the algorithm, and `messages` defines its inputs and
outputs."""
