"""The `COORD_*` variables and the paths that users configure, and the checks for likely mistakes in them."""
