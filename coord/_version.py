"""The version number, in a separate module so that the build can read it without importing the package."""

__version__ = "0.13.0"
