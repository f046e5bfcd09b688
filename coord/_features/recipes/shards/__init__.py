"""The shards recipe, which distributes items among the live workers."""
