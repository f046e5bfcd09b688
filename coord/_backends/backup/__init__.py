"""Creates a new group from an old group's data, using either a surviving member's directory or a backup."""
