"""Logging that never blocks its caller, and the tracebacks that coord logs and stores."""
