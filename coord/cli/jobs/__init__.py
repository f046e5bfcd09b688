"""The commands for background work: `coord job`, `once`, `worker` and `shards`."""
