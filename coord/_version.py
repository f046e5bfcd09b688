"""The release, where the build reads it without importing the rest."""

__version__ = "0.2.0"
