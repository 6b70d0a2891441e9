"""Passes a URL, or SQLAlchemy's object for one, to the resolver."""

import os
from typing import Protocol

from . import _althing
from .errors import InvalidInput


class DatabaseUrl(Protocol):
    """SQLAlchemy's `URL`, such as `engine.url`."""

    def render_as_string(self, hide_password: bool = ...) -> str:
        """Returns the URL as text."""


def engine_url(url: str | DatabaseUrl | None) -> str:
    """Returns the URL to connect to. A name, or no URL, means what it does in the command."""
    if not url:
        return _althing.exported_url(os.environ.get("ALTHING_ENGINE") or None)
    if not (isinstance(url, str) or hasattr(url, "render_as_string")):
        raise InvalidInput(f"a `{type(url).__name__}` is no URL (pass text, or `engine.url`)")

    text = url if isinstance(url, str) else url.render_as_string(hide_password=False)
    return _althing.translate_url(text) if ":" in text else _althing.exported_url(text)
