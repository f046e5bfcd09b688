"""`Coordinator`, which combines the core with the extensions, and its interface to a backend."""
