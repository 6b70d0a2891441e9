"""The format in which the arguments and results of tasks and jobs travel."""

import json
from collections.abc import Iterable
from typing import Any

_ENCODER = json.JSONEncoder(allow_nan=False, separators=(",", ":"))
_CONTAINERS = (dict, list, tuple)


def encode(value: object) -> str:
    """Returns JSON. Raises `TypeError` for another type, or for a key that is not text."""
    # This comes first, because it refuses a value that contains itself.
    text = _ENCODER.encode(value)
    _require_text_keys([value])
    return text


def decode(text: str | bytes) -> Any:
    """Reverses `encode`."""
    return json.loads(text)


def _require_text_keys(items: Iterable[object]) -> None:
    if isinstance(items, dict):
        for key in items:
            if not isinstance(key, str):
                raise TypeError(f"JSON would turn the key {key!r} into text (use text keys)")
        items = items.values()
    for item in items:
        if isinstance(item, _CONTAINERS):
            _require_text_keys(item)
