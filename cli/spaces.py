"""Warns of an id or a lane with a space at either end, which nobody sees and which makes it another name."""


def outer_space_warning(what: str, name: str) -> str:
    """Empty if ``name`` is fine. Any Unicode space counts. ``what`` is "id" or "lane"."""
    if name == name.strip():
        return ""
    return f"the {what} {name!r} begins or ends with a space, so it is another {what} than {name.strip()!r}"
