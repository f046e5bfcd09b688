"""Jobs: `once`, `schedule`, and the operations on them."""
