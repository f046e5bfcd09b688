"""coord's own threads, thread pools and waits, and its bridges to asyncio event loops."""
