"""The running work: which function encloses a call, which losses that function has seen, and how a stop ends it."""
