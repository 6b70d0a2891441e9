"""Identifies values across runs of a program. Their pickles differ by chance and by position."""

import hashlib
import os
from types import CodeType, SimpleNamespace
from typing import Any

from . import memmaps
from .parcels import CLASS_BY_ID, Pickler

_SORTABLE = {str, bytes, int, float, bool, type(None)}
# A notebook's cell has another file name in each kernel, so the place of code does not count.
_CODE_FIELDS = (
    "co_code co_consts co_names co_varnames co_freevars co_cellvars co_flags co_exceptiontable "
    "co_argcount co_posonlyargcount co_kwonlyargcount"
)


def fingerprint(value: object, ignored: object = None) -> bytes:
    """Different values have different fingerprints. Equal ones have the same, as a rule."""
    digest = hashlib.sha256()
    describer = _Describer(SimpleNamespace(write=digest.update))
    describer.ignored = ignored
    describer.dump(value)
    return digest.digest()


class _Describer(Pickler):
    ignored: object
    """A part of the value whose contents do not count."""

    def persistent_id(self, value: Any) -> object:
        kind = type(value)
        if value is self.ignored and value is not None:
            return b"ignored"
        if kind is str:
            # Whether two equal texts are one object does not count.
            return b"class" if value in CLASS_BY_ID else b"=" + value.encode(errors="surrogatepass")
        if kind is CodeType:
            return [getattr(value, field) for field in _CODE_FIELDS.split()]
        if kind is dict and "__firstlineno__" in value:
            return [item for item in value.items() if item[0] != "__firstlineno__"]
        if kind in (set, frozenset) and all(type(it) in _SORTABLE for it in value):
            return kind.__name__, sorted(map(repr, value))
        if kind.__name__ == "CallbackContext" and kind.__module__.startswith("sklearn."):
            # Each fit of a search gets one, with a random ID and the time.
            return b"context"
        # A call that may write to a file equals no other.
        return os.urandom(16) if memmaps.reference_to(value) else None
