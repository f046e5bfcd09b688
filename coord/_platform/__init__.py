"""The operating system and the interpreter: clocks, files, signals, forks and subprocesses."""
