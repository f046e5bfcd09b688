"""Loads the modules that the standard library would otherwise import in the middle of a call on one of coord's threads.

A child that is forked during such an import hangs when it needs the same module, for example to resolve a host name.
"""

import encodings.idna  # for host names
import encodings.utf_8_sig  # noqa: F401  # for settings files and password files
import traceback
import unicodedata  # noqa: F401  # for a traceback through a line that is not ASCII

# The first spelling suggestion in a traceback imports a module.
traceback.format_exception_only(AttributeError(name="name", obj=object()))
