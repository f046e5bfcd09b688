"""Shards: items that are divided among the live workers."""
