"""Tasks: any process sends the call of a function, and `python -m althing.worker` runs it.

A task is a message of a queue, with the function's name and its arguments as JSON.
"""

# `Task` derives from it by its public name.
from ._sending import Sender

# isort: split
from . import _integrations
from ._attempt import Attempt, Retry, SoftTimeLimitExceeded, current
from ._deaths import DeadTask, on_dead
from ._declaring import Task, Tasks, shared_task
from ._flows import Flow, Step, chain, group
from ._hooks import Outgoing, around_async_attempt, around_attempt, around_process, around_send
from ._results import Status, Submitted
from ._stalls import Deadlock

__all__ = [
    "Attempt",
    "DeadTask",
    "Deadlock",
    "Flow",
    "Outgoing",
    "Retry",
    "Sender",
    "SoftTimeLimitExceeded",
    "Status",
    "Step",
    "Submitted",
    "Task",
    "Tasks",
    "around_async_attempt",
    "around_attempt",
    "around_process",
    "around_send",
    "chain",
    "current",
    "group",
    "on_dead",
    "shared_task",
]

_integrations.install()
