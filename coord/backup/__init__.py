"""Creates a new group from the data of an old one: from a surviving member's directory, or from a backup."""
