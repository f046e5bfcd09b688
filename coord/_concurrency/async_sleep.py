"""Provides `asyncio.sleep` from the module that defines it, because an application's tests often mock the usual name.

Such a mock would record coord's calls among the application's, and would keep coord's loops from yielding.
"""

from asyncio.tasks import sleep

__all__ = ["sleep"]
