"""An application of Django that has the tables of the outbox, and a backend for `django.tasks`.

INSTALLED_APPS = [..., "althing.django"]
TASKS = {"default": {"BACKEND": "althing.django.Backend"}}
"""

from importlib import import_module
from typing import TYPE_CHECKING

__all__ = ["Backend"]

if TYPE_CHECKING:
    from ._backend import Backend
else:

    def __getattr__(name: str) -> object:
        """The tables need neither Django 6 nor its backport `django_tasks`."""
        if name != "Backend":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return import_module(f"{__name__}._backend").Backend
