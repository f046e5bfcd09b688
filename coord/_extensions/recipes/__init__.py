"""Recipes built on the config map, with one module per recipe. They store their state in keys under "coord/"."""
