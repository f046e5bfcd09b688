"""The ways to obtain a coordinator: `from_env`, `open`, `connect`, `Node` and `Client`."""
