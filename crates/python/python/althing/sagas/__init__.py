"""Sagas: steps across services, which are all done or all undone.

A step is a task or an HTTP call. `althing txn serve` on the same engine runs the sagas.
"""

from ..tasks._attempt import Refused
from ._barrier import enter, enter_async, once, once_async, prune, schema
from ._client import Outcome, Sagas
from ._step import Step

__all__ = [
    "Outcome",
    "Refused",
    "Sagas",
    "Step",
    "enter",
    "enter_async",
    "once",
    "once_async",
    "prune",
    "schema",
]
