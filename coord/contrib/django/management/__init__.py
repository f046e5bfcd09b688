"""The package in which Django finds the commands of an app."""
