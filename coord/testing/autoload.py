"""The entry point through which pytest finds the plugin.

It only refers pytest to the module `coord.testing.plugin`. The plugin is therefore loaded only once, even if `-p
coord.testing.plugin` is also given.
"""

pytest_plugins = ("coord.testing.plugin",)
