"""The entry point through which pytest finds the plugin. It names the plugin's own module, so that pytest loads the
plugin only once, even when `-p coord.testing.plugin` is given as well.
"""

pytest_plugins = ("coord.testing.plugin",)
