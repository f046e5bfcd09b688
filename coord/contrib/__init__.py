"""Integrations that need more than `coord.open`. Each may import its framework, and coord imports none of them."""
