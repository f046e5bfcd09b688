"""Decides which Python names the manual shows. A word in its prose, such as "take", does not show a method."""

import inspect
import re
import sys

import coord

#: The reference shows each public name of these packages with its package.
PACKAGES = ["coord", "coord.aio", "coord.testing"]


def read_manual(root):
    pages = [page for page in sorted((root / "docs").rglob("*.md")) if page.parent.name != "internals"]
    return Manual("\n".join(page.read_text("utf-8") for page in [root / "README.md", *pages]))


class Manual:
    def __init__(self, text):
        self._text = text
        self._code = "\n".join(re.findall(r"(?s)```.*?```|`[^`\n]+`", text))
        #: The text of the reference's entry for each class whose module is imported.
        self._entries = {}
        for module, name, entry in re.findall(r"(?ms)^### `(coord[\w.]*)\.(\w+)`\n(.*?)(?=^#{1,3} |\Z)", text):
            if inspect.isclass(value := getattr(sys.modules.get(module), name, None)):
                self._entries[value] = entry

    def shows_name(self, module, name):
        if module in PACKAGES or name in coord.__all__:  # a bare `Health` means the class of `coord`
            return bool(re.search(rf"{re.escape(module)}\.{name}\b", self._text))
        return self._is_in_code(name)

    def shows_member(self, cls, name):
        if name == "__init__":
            prefix = rf"{re.escape(cls.__module__)}\." if cls.__module__ in PACKAGES else r"\b"
            return bool(re.search(rf"{prefix}{cls.__name__}\(", self._code))
        if name.startswith("__"):
            return True  # the manual shows these methods as statements and operators
        for base in cls.__mro__:
            if self._lists(base, name):
                return True
            if name in vars(base):  # an override hides the entries of the remaining bases
                break
        # The reference omits the members of the plugins' classes, and options.md has those of `Options`.
        is_summary = cls.__module__ not in PACKAGES or cls.__name__ == "Options"
        is_own = name in vars(cls) or name in getattr(cls, "__dataclass_fields__", ())
        return is_summary and is_own and self._is_in_code(name)

    def shows_attribute(self, name):
        """Return whether an example uses the instance attribute `name`, or the reference lists it."""
        return bool(re.search(rf"\.{name}\b", self._code) or f"\n- `{name}`" in self._text)

    def shows_base(self, cls, base):
        """Return whether `base` has an entry, or is named in the introduction of `cls` or of one of its bases."""
        if base in self._entries:
            return True
        introductions = (re.split(r"(?m)^(?:####|Attributes:)", self._entries.get(one, ""))[0] for one in cls.__mro__)
        return any(re.search(rf"\b{base.__name__}\b", text) for text in introductions)

    def _lists(self, cls, name):
        """Return whether the entry of `cls` has a heading, an attribute or a link for `name`."""
        if cls not in self._entries:
            return False
        if not cls.__module__.startswith("coord.aio") and f"\n### `{cls.__name__}.{name}`" in self._text:
            return True  # the method is on the page of its topic
        if name.isupper():
            return name in self._entries[cls]  # the introduction describes the constants
        forms = rf"(?m)^#### `\w+\.{name}`|^- `{name}`|^- (Awaited|Not awaited|Properties): .*\[`{name}`\]"
        return bool(re.search(forms, self._entries[cls]))

    def _is_in_code(self, name):
        return bool(re.search(rf"\b{name}\b", self._code))
