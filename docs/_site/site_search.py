"""Register the API's names as Python objects. The generated pages are plain Markdown, so Sphinx sees only headings."""

from collections.abc import Iterator

from docutils import nodes
from sphinx.application import Sphinx

#: The front page repeats most of the README.
NOT_SEARCHED = {"README"}


def full_name(section: nodes.section) -> str | None:
    """Return the dotted name that a section documents, or None if its heading is not a name."""
    title = section[0]
    if len(title) != 1 or not isinstance(title[0], nodes.literal):
        return None
    name = title.astext()
    if name.startswith("coord."):
        return name
    owner = full_name(section.parent)
    return f"{owner}.{name.rpartition('.')[2]}" if owner else f"coord.{name}"


def kind_of(name: str) -> str:
    *_, owner, last = name.split(".")
    if last.isupper():
        return "data"
    if last[0].isupper():
        return "class"
    return "method" if owner[0].isupper() else "function"


def api_objects(doctree: nodes.document) -> Iterator[tuple[str, str, nodes.section]]:
    """Yield the name, kind and section of each object on a page of the API reference."""
    for section in doctree.findall(nodes.section):
        name = full_name(section)
        if name is None:
            continue
        is_property = len(section) > 1 and section[1].astext().startswith("Property of type")
        yield name, "property" if is_property else kind_of(name), section
        for label, items in zip(section.children, section.children[1:], strict=False):
            if label.astext() == "Attributes:":
                for item in items.children:
                    yield f"{name}.{item.next_node(nodes.literal).astext()}", "attribute", section


def options(doctree: nodes.document) -> Iterator[tuple[str, str, nodes.section]]:
    """Yield the name, kind and section of each row on the page of options."""
    for body in doctree.findall(nodes.tbody):
        section = body.parent.parent.parent
        for row in body.children:
            yield f"coord.Options.{row[0].astext()}", "attribute", section


def register_objects(app: Sphinx, doctree: nodes.document) -> None:
    page = app.env.docname
    if page in NOT_SEARCHED:
        app.env.metadata[page]["nosearch"] = True
    elif page.startswith("docs/reference/api-") or page == "docs/reference/options":
        find = options if page.endswith("/options") else api_objects
        for name, kind, section in find(doctree):
            app.env.get_domain("py").note_object(name, kind, section["ids"][0], location=section)


def setup(app: Sphinx) -> None:
    app.connect("doctree-read", register_objects)
