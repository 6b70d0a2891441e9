"""The JSON of a saga's steps. Any language reads it, so it has no types, but it loses no digit."""

import json
from datetime import date
from decimal import Decimal
from inspect import Signature
from typing import Any
from uuid import UUID


def encode(value: object) -> str:
    """Writes a `Decimal` as a number, and a UUID or a date as text."""
    match value:
        case Decimal() if value.is_finite():
            return str(value)
        case UUID():
            return f'"{value}"'
        case date():
            return f'"{value.isoformat()}"'
        case list() | tuple():
            return f"[{','.join(map(encode, value))}]"
        case dict() if all(isinstance(key, str) for key in value):
            fields = (f"{json.dumps(key)}:{encode(item)}" for key, item in value.items())
            return f"{{{','.join(fields)}}}"
    return json.dumps(value, allow_nan=False)


def decode(text: str | bytes) -> Any:
    """Reads a fraction as a `Decimal`."""
    return json.loads(text, parse_float=Decimal)


def arguments(call: str | bytes, signature: Signature) -> dict[str, Any]:
    """Decodes the `kwargs` of a step. A parameter whose annotation names `Decimal` gets those."""
    given: dict[str, Any] = json.loads(call, parse_float=_fraction)["kwargs"]
    for name, parameter in signature.parameters.items():
        annotation = getattr(parameter.annotation, "__supertype__", parameter.annotation)
        if name in given and "Decimal" in str(annotation):
            exact = decode(call)["kwargs"][name]
            given[name] = Decimal(exact) if type(exact) is int else exact
    return given


def _fraction(text: str) -> float | Decimal:
    exact = Decimal(text)
    return float(text) if Decimal(repr(float(text))) == exact else exact
