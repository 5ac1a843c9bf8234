"""Keeps the secrets of an HTTP resource out of messages. The path of a webhook is often its password."""

import re
from collections.abc import Iterable
from urllib.parse import unquote, urlsplit

from .request import basic_credentials


def origin(url: str) -> str:
    """Scheme, host and port: the part of a URL that may be shown."""
    parts = urlsplit(url)
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"


class Secrets:
    """Hides the secrets that an API may echo in an error page or a redirect.

    These are the credentials, the path and query of the base URL, and words in the effects' paths that look like
    tokens.
    """

    def __init__(self, url: str, credentials: Iterable[str], paths: Iterable[str]) -> None:
        parts = urlsplit(url)
        base = parts.path.rstrip("/")
        # If the URL has a user name but no password, the user name is an API key and must be hidden.
        values = [parts.password or parts.username or "", *re.findall(r"[^&=]{8,}(?=&|$)", parts.query)]
        tokens = [word for word in re.findall(r"[\w-]{16,}", " ".join(paths)) if re.search("[0-9A-Z]", word)]
        words = {base, *re.findall(r"[\w-]{8,}", base), parts.query, *values, *map(unquote, values), *tokens}
        words.update(word for each in (*credentials, basic_credentials(url)) for word in each.split()[-1:])
        self._words = sorted(filter(None, words), key=len, reverse=True)

    def hide(self, text: str) -> str:
        for word in self._words:
            text = text.replace(word, "/***" if word.startswith("/") else "***")
        return text
