"""The key-value store."""

import builtins
from collections.abc import AsyncIterator

from .. import _althing
from .._base import Session, encode
from ..records import Change, Duration, Entry
from . import _loop


class Keys:
    """Small shared values, with compare-and-set, expiry and watches."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._native = _althing.Keys(session.connection)

    async def get(self, key: str) -> Entry | None:
        """Returns the entry of `key`."""
        return await _loop.wait(self._native.get(key))

    async def put(
        self,
        key: str,
        value: str | bytes,
        *,
        if_revision: int | None = None,
        ttl: Duration | None = None,
    ) -> int | None:
        """Writes a value and returns its revision, or `None` if the key had another revision."""
        return await _loop.wait(self._native.write(key, encode(value), if_revision, ttl))

    async def delete(self, key: str, *, if_revision: int | None = None) -> bool:
        """Deletes a key if it exists. Returns false if it had another revision."""
        return await _loop.wait(self._native.write(key, None, if_revision, None)) is not None

    def watch(self, prefix: str = "") -> AsyncIterator[builtins.list[Change]]:
        """Yields the existing keys under `prefix`, and then their changes."""
        return _loop.iterate(self._native.watch(prefix), self._session)

    async def list(self, prefix: str = "") -> builtins.list[Entry]:
        """Returns the entries whose keys start with `prefix`, sorted by key."""
        return await _loop.wait(self._native.entries(prefix))
