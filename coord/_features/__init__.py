"""The core's handles: locks, elections and the config map. `calls` sends their requests, and `stopping` ends them."""
