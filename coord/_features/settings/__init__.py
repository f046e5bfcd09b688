"""The config keys that operators export, import and edit, and their JSON form."""
