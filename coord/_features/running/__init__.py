"""Records which job, leader or shard function encloses a call, and which losses that work has seen."""
