"""Operating system and interpreter utilities: clocks, logging, threads, forks and subprocesses."""
