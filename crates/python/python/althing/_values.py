"""Converts one value to a type of JSON and back. `_codec` converts the items within it."""

import dataclasses
import json
import sys
from base64 import b64decode, b64encode
from collections import Counter, OrderedDict
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PosixPath, PurePosixPath
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

from ._names import class_name, loaded_class

PLAIN = frozenset([str, int, float, bool, type(None)])


def _copy_of(mapping: Mapping[Any, object]) -> dict[str, object]:
    for key in mapping:
        if type(key) is not str:
            return {_as_text(key): item for key, item in mapping.items()}
    return dict(mapping.items())


def _as_text(key: object) -> str:
    if not isinstance(key, str):
        raise TypeError(f"JSON would turn the key {key!r} into text (use text keys)")
    text = str.__str__(key)
    if key not in {text}:
        raise unequal_error(key, "use plain text keys")
    return text


def _as_duration(span: timedelta) -> dict[str, int]:
    """Returns the form of Rust's `Duration`."""
    return {"secs": span.days * 86400 + span.seconds, "nanos": span.microseconds * 1000}


# How each type is written and read.
_STANDARD: dict[type, tuple[Callable[[Any], Any], Callable[[Any], Any]]] = {
    tuple: (list, tuple),
    set: (list, set),
    frozenset: (list, frozenset),
    Counter: (_copy_of, Counter),
    OrderedDict: (_copy_of, OrderedDict),
    UUID: (UUID.__str__, UUID),
    Decimal: (Decimal.__str__, Decimal),
    PosixPath: (str, PosixPath),
    PurePosixPath: (str, PurePosixPath),
    bytes: (lambda it: b64encode(it).decode(), b64decode),
    date: (date.isoformat, date.fromisoformat),
    time: (time.isoformat, time.fromisoformat),
    datetime: (datetime.isoformat, datetime.fromisoformat),
    timedelta: (_as_duration, lambda it: timedelta(0, it["secs"], it["nanos"] // 1000)),
}
_READERS = {kind.__name__: read for kind, (_, read) in _STANDARD.items()}
# How a subclass of one of JSON's own types becomes that type.
_COPIERS: dict[type, Callable[[Any], Any]] = {
    str: str.__str__,
    int: int.__int__,
    float: float.__float__,
    list: list,
    dict: _copy_of,
}


def take_apart(value: Any) -> tuple[Any, dict[str, Any]]:
    """Returns a plain value or a new container, and what `build` needs beside it."""
    kind = type(value)
    if kind is list:
        return list(value), {}
    if kind is dict:
        return _copy_of(value), {}
    if kind in PLAIN:
        return value, {}
    if kind in _STANDARD:
        return _take_standard_apart(value, kind)
    # The receiver need not know these classes, because the value of their base class is equal.
    if isinstance(value, tuple) and hasattr(kind, "_make"):
        return list(value), {"type": "tuple", "class": class_name(kind)}
    if isinstance(value, Enum):
        is_plain = isinstance(value, str | int | float)
        name = class_name(kind) if is_plain else _required_name(kind)
        plain = value.value if type(value.value) in PLAIN else [value.value]
        return plain, {"type": "constant" if is_plain else "enum", "class": name}
    if base := next((it for it in kind.__mro__ if it in _STANDARD or it in _COPIERS), None):
        return _take_subclass_apart(value, base)
    if _is_lazy_text(kind):
        return _take_subclass_apart(value, str, str)
    if dataclasses.is_dataclass(kind):
        fields = {it.name: getattr(value, it.name) for it in dataclasses.fields(kind)}
        # The subscript of a generic class is no part of its value.
        others = {
            k: it for k, it in getattr(value, "__dict__", {}).items() if k != "__orig_class__"
        }
        return fields | others, {"type": "dataclass", "class": _required_name(kind)}
    if _is_model(kind):
        return _take_model_apart(value)
    hint = "pass its ID or a dataclass, or call `althing.register_type`"
    raise TypeError(f"a `{kind.__qualname__}` has no form in JSON ({hint})")


def build(plain: Any, node: dict[str, Any]) -> Any:
    """Reverses `take_apart`."""
    name = node["type"]
    kind = loaded_class(node["class"]) if "class" in node else None
    if name == "tuple" and kind and issubclass(kind, tuple) and hasattr(kind, "_make"):
        return kind._make(plain)
    if name in _READERS:
        value = _READERS[name](plain)
        zone = node.get("zone")
        return value.replace(tzinfo=ZoneInfo(zone), fold=node["fold"]) if zone else value
    if name in ("enum", "constant") and kind and issubclass(kind, Enum):
        return kind(plain[0] if isinstance(plain, list) else plain)
    if name == "constant":
        return plain
    if name == "dataclass" and kind and hasattr(kind, "__dataclass_fields__"):
        return _build_dataclass(kind, plain)
    if name in ("model", "dumped model") and kind and _is_model(kind):
        return _build_model(kind, plain, node)
    wanted = node.get("class", name)
    raise TypeError(f"this process lacks the type `{wanted}` (import it at the top of a module)")


def require_equal(value: Any, copy: Callable[[], object]) -> None:
    """Raises `TypeError` unless what the receiver would get is equal to `value`."""
    with suppress(Exception):
        arrived = copy()
        # In an hour that a zone repeats, no time equals one with another `tzinfo`.
        if value == arrived or (isinstance(value, datetime) and not value - arrived):  # type: ignore[operator]
            return
    raise unequal_error(value, "convert it first, or call `althing.register_type`")


def unequal_error(value: object, hint: str) -> TypeError:
    return TypeError(f"this `{type(value).__qualname__}` would not arrive equal ({hint})")


def _take_standard_apart(value: Any, kind: type) -> tuple[Any, dict[str, Any]]:
    return _STANDARD[kind][0](value), {"type": kind.__name__, **_zone_of(value)}


def _take_subclass_apart(
    value: Any, base: type, copier: Callable[[Any], Any] | None = None
) -> tuple[Any, dict[str, Any]]:
    node: dict[str, Any] = {}
    if base in _COPIERS:
        plain = (copier or _COPIERS[base])(value)
    else:
        plain, node = _take_standard_apart(value, base)
    require_equal(value, lambda: build(plain, node) if node else plain)
    return plain, node


def _is_lazy_text(kind: type) -> bool:
    functional = sys.modules.get("django.utils.functional")
    return bool(functional and issubclass(kind, functional.Promise))


def _zone_of(value: object) -> dict[str, object]:
    """An offset alone would make a later day wrong."""
    if isinstance(value, datetime | time) and isinstance(value.tzinfo, ZoneInfo):
        return {"zone": value.tzinfo.key, "fold": value.fold}
    return {}


def _required_name(kind: type) -> str:
    name = class_name(kind)
    if loaded_class(name) is None:
        raise TypeError(f"no receiver can find `{name}` (define it at the top of a module)")
    return name


def _build_dataclass(kind: Any, attributes: dict[str, object]) -> object:
    """`__post_init__` has run in the sender. A field that is newer than that gets its default."""
    value = object.__new__(kind)
    for field in dataclasses.fields(kind):
        if field.name in attributes:
            continue
        if field.default_factory is not dataclasses.MISSING:
            attributes[field.name] = field.default_factory()
        elif field.default is not dataclasses.MISSING:
            attributes[field.name] = field.default
        else:
            raise TypeError(f"the sent `{kind.__qualname__}` lacks the field `{field.name}`")
    for name, item in attributes.items():
        object.__setattr__(value, name, item)
    return value


def _is_model(kind: type) -> bool:
    pydantic = sys.modules.get("pydantic")
    return bool(pydantic and issubclass(kind, pydantic.BaseModel) and pydantic.VERSION >= "2")


def _take_model_apart(model: Any) -> tuple[Any, dict[str, Any]]:
    """Its fields keep their types, which pydantic's own JSON does not promise."""
    node = _model_node(model, "model")
    fields = {name: getattr(model, name) for name in type(model).model_fields}
    fields |= model.model_extra or {}
    if build(fields, node) != model:
        raise _unequal(model)
    return fields, node


def dump_model(model: Any) -> tuple[Any, dict[str, Any]]:
    """Converts a model that has types which only pydantic knows, such as a URL."""
    node = _model_node(model, "dumped model")
    with suppress(ValueError):
        plain = json.loads(model.model_dump_json(round_trip=True, by_alias=False))
        copy = build(plain, node)
        given = model.model_dump(exclude_unset=True)
        # Equality ignores a time zone, and which fields are set.
        is_whole = copy.model_dump(exclude_unset=True) == given and "ZoneInfo(" not in repr(given)
        if copy == model and is_whole:
            return plain, node
    raise _unequal(model)


def _model_node(model: Any, name: str) -> dict[str, Any]:
    kind = model.__pydantic_generic_metadata__["origin"] or type(model)
    return {"type": name, "class": _required_name(kind), "set": sorted(model.model_fields_set)}


def _build_model(kind: Any, plain: Any, node: dict[str, Any]) -> object:
    if node["type"] == "dumped model":
        model = kind.model_validate_json(json.dumps(plain), by_alias=False, by_name=True)
        model.model_fields_set.intersection_update(node["set"])
        return model
    for name, field in kind.model_fields.items():
        if field.is_required() and name not in plain:
            raise TypeError(f"the sent `{kind.__qualname__}` lacks the field `{name}`")
    return kind.model_construct(_fields_set=set(node["set"]), **plain)


def _unequal(model: object) -> TypeError:
    return unequal_error(
        model, "check its secrets and private attributes, or send its plain fields"
    )
