"""The control socket, through which `coord` commands reach a running member."""
