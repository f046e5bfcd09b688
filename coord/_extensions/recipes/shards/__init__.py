"""The shards recipe, which distributes items among the live workers.

An elected worker, the *planner*, assigns the items, and stores that *plan* in the config map.

A worker owns an item only while it holds the item's lock, so an outdated or wrong plan cannot give an item two owners.
While there is no planner, workers keep the items that they own. In steady state, shards write nothing to the Raft log.
"""
