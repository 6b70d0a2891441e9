"""The format in which the arguments and results of tasks and jobs travel.

A value arrives equal, or is refused. It is plain JSON, as Rust reads it: a UUID is its text. The
types that JSON lacks stand beside it under `$types`, as a tree of the value's shape. A node has the
`type` of its value, and the nodes of its `items`, or one node for `each` item. That of
a registered type has the node of its encoded value under `as`.
"""

import json
from typing import Any

from ._registered import Conversion, by_class, conversion_named, conversion_of
from ._values import PLAIN, build, dump_model, require_equal, take_apart

_ENCODER = json.JSONEncoder(allow_nan=False, separators=(",", ":"))
TYPES = "$types"
# Holds a value that has no room for `$types`.
_VALUE = "$value"

Node = dict[str, Any]


def encode(value: object) -> str:
    """Returns JSON. Raises `TypeError` for a value that would not arrive equal."""
    plain, types = _split_all(value)
    is_reserved = isinstance(plain, dict) and (TYPES in plain or _VALUE in plain)
    if not types and not is_reserved:
        return _ENCODER.encode(plain)
    whole = plain if isinstance(plain, dict) and not is_reserved else {_VALUE: plain}
    return _ENCODER.encode({**whole, TYPES: types})


def decode(text: str | bytes) -> Any:
    """Reverses `encode`."""
    whole = json.loads(text)
    if not isinstance(whole, dict) or TYPES not in whole:
        return whole
    types = whole.pop(TYPES)
    return _join(whole.get(_VALUE, whole), types)


def _split_all(value: object) -> tuple[Any, Node]:
    try:
        return _split(value)
    except RecursionError:
        raise ValueError("the value contains itself, or is nested too deeply") from None


def _split(value: object) -> tuple[Any, Node]:
    """Returns the value as JSON has it, and its node, which is empty if it needs none."""
    if by_class and (conversion := conversion_of(type(value))):
        return _split_registered(value, conversion)
    plain, node = take_apart(value)
    if not isinstance(plain, (dict, list)):
        return plain, node
    try:
        return plain, node | _split_items(plain)
    except TypeError:
        if node.get("type") != "model":
            raise
        return dump_model(value)


def _split_registered(value: object, conversion: Conversion) -> tuple[Any, Node]:
    encoded = conversion.encode(value)
    if type(encoded) is type(value):
        hint = "return another type, as `str.__str__` does"
        raise TypeError(f"`encode` of `{conversion.name}` returns that class itself ({hint})")
    if type(value) is not conversion.kind:
        require_equal(value, lambda: conversion.decode(encoded))

    plain, inner = _split(encoded)
    return plain, {"type": "registered", "class": conversion.name, "as": inner}


def _split_items(plain: Any) -> Node:
    """Converts the items in place."""
    items: dict[str, Node] = {}
    for key, item in plain.items() if isinstance(plain, dict) else enumerate(plain):
        if type(item) not in PLAIN:
            plain[key], inner = _split(item)
            if inner:
                items[str(key)] = inner
    if first := next(iter(items.values()), None):
        is_uniform = len(items) == len(plain) and all(it == first for it in items.values())
        return {"each": first} if is_uniform else {"items": items}
    return {}


def _join(plain: Any, node: Node) -> Any:
    if "as" in node:
        return conversion_named(node["class"]).decode(_join(plain, node["as"]))
    if "each" in node:
        for key in plain if isinstance(plain, dict) else range(len(plain)):
            plain[key] = _join(plain[key], node["each"])
    for name, inner in node.get("items", {}).items():
        key = name if isinstance(plain, dict) else int(name)
        plain[key] = _join(plain[key], inner)
    return build(plain, node) if "type" in node else plain
