"""The other processes and users of this machine: whether a process is alive, and who owns a file."""
