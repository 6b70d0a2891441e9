"""The parts of `django.tasks`, or of its backport, and how they map to Althing."""

import sys
from importlib import import_module
from importlib.util import find_spec
from typing import Any

_is_backport = "django_tasks" in sys.modules or not find_spec("django.tasks")
_package = "django_tasks" if _is_backport else "django.tasks"
base = import_module(f"{_package}.base")
signals = import_module(f"{_package}.signals")
Status = base.TaskResultStatus
BaseBackend: Any = import_module(f"{_package}.backends.base").BaseTaskBackend
DoesNotExist: Any = import_module(f"{_package}.exceptions").TaskResultDoesNotExist

_FAILED_PATH = "althing.errors.TaskFailed"


def import_task(path: str) -> Any:
    """Returns `None` if the code has no such task. A module with a fault raises its exception."""
    module, _, name = path.rpartition(".")
    try:
        task = getattr(import_module(module), name, None)
    except ModuleNotFoundError as error:
        if not path.startswith(f"{error.name}."):
            raise
        return None

    packages = (sys.modules.get(f"{it}.base") for it in ("django.tasks", "django_tasks"))
    return task if any(it and isinstance(task, it.Task) for it in packages) else None


def queue_for(name: str, priority: int) -> str:
    return name if priority == 0 else f"{name}.{'high' if priority > 0 else 'low'}"


def choices_of(task: Any) -> dict[str, object]:
    return {name: getattr(task, name) for name in ("priority", "queue_name", "run_after")}


def task_error(reason: str, trace: str | None, path: str | None) -> Any:
    path = path or _FAILED_PATH
    return base.TaskError(exception_class_path=path, traceback=trace or f"{path}: {reason}")


def with_value(result: Any, value: object) -> Any:
    object.__setattr__(result, "_return_value", value)
    return result
