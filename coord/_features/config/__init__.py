"""The config map: the handle, its watches, local copies of a prefix, and the settings that operators export and edit.

`coord._features.calls.config_writes` builds the commands, because the request path and other features send them too.
"""
