"""The status page: static files that read the HTTP API from the browser."""

from functools import cache
from importlib.resources import files

HEADERS = {
    # Trusted Types make the browser refuse to parse any string as markup.
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'",
    "Cache-Control": "no-cache",
    "Referrer-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
}
_TYPES = {"html": "text/html", "css": "text/css", "js": "text/javascript", "svg": "image/svg+xml"}


@cache
def assets() -> dict[str, tuple[bytes, str]]:
    """The body and content type of each file, by URL path. The files contain no data of the cluster."""
    return {
        "/" if file.name == "index.html" else f"/page/{file.name}": (file.read_bytes(), f"{kind}; charset=utf-8")
        for file in files(__name__).iterdir()
        if (kind := _TYPES.get(file.name.rpartition(".")[2]))
    }
