"""The format in which the arguments and results of tasks and jobs travel."""

import json
from typing import Any


def encode(value: object) -> str:
    """Returns JSON. Raises `TypeError` for another type, or for a key that is not text."""
    # This comes first, because it refuses a value that contains itself.
    text = json.dumps(value, allow_nan=False, separators=(",", ":"))
    _require_text_keys(value)
    return text


def decode(text: str | bytes) -> Any:
    """Reverses `encode`."""
    return json.loads(text)


def _require_text_keys(value: object) -> None:
    if isinstance(value, dict):
        if others := [key for key in value if not isinstance(key, str)]:
            raise TypeError(f"JSON would turn the key {others[0]!r} into text (use text keys)")
        value = list(value.values())
    for item in value if isinstance(value, list | tuple) else ():
        _require_text_keys(item)
