"""The operating system and the interpreter: clocks, files, threads, forks and subprocesses."""
