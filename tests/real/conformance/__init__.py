"""The conformance suite: each behaviour of the public API, written once and run on every entry point."""
