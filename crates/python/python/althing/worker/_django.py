"""Drops Django's broken and expired connections around a task, as around a request."""

import sys
from importlib import import_module


def is_used() -> bool:
    conf = sys.modules.get("django.conf")
    return bool(conf and "django.db" in sys.modules and conf.settings.configured)


def close_old_connections() -> None:
    if is_used():
        sys.modules["django.db"].close_old_connections()


async def close_old_connections_async() -> None:
    """The queries of an `async def` run on another thread, which has its own connections."""
    if is_used():
        await import_module("asgiref.sync").sync_to_async(close_old_connections)()
