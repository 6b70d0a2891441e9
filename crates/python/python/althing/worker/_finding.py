"""Imports the modules of an application, and finds their tasks."""

import inspect
import os
import sys
from collections.abc import Iterator
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from types import FunctionType, ModuleType

from .._althing import FRAMEWORK_TASK
from .._base import log
from ..errors import InvalidInput
from ..tasks import Task, Tasks
from ..tasks._local import declared


def find_queues(modules: list[str], packages: list[str], wanted: list[str]) -> dict[str, Tasks]:
    """Returns the queues to work for, by falling priority, each with its tasks."""
    modules = [*modules]
    if os.environ.get("DJANGO_SETTINGS_MODULE"):
        import_module("django").setup()
        if not modules and not packages:
            modules += _modules_of_django()
            _create_backends()
    modules += [module for package in packages for module in _task_modules(package)]
    # The `Tasks` of a shared task can be in a later module.
    imported = list(map(_import, modules))
    found = {tasks for module in imported for tasks in _tasks_in(module)}
    if backend := sys.modules.get("althing.django._backend"):
        found.update(backend.all_tasks.values())
    known = _owners_by_queue([it for it in declared if it in found and it._by_name], wanted)
    if not known:
        raise InvalidInput("the modules have no task (decorate a function with `@tasks.task`)")
    queues = {name: _owner(name, known) for name in wanted or dict(known)}
    if len({_engine_of(it) for it in queues.values()}) > 1:
        raise InvalidInput("the queues are on several engines (choose those of one with --queue)")
    return queues


def _owners_by_queue(found: list[Tasks], wanted: list[str]) -> list[tuple[str, Tasks]]:
    """A backend of Django of which no task is imported yet gives way to all others."""
    spare = [it for it in found if it._by_name.keys() == {FRAMEWORK_TASK}]
    known = [(name, it) for it in found if it not in spare for name in it.queues]
    for tasks in spare:
        if known and not wanted and _engine_of(tasks) != _engine_of(known[0][1]):
            log.warning("Django's queue `%s` is on another engine, and needs a worker", tasks.name)
        else:
            known += [(name, tasks) for name in tasks.queues if name not in dict(known)]
    return sorted(known, key=lambda pair: found.index(pair[1]))


def _engine_of(tasks: Tasks) -> object:
    return tasks._url or os.environ.get("ALTHING_ENGINE")


def _owner(queue: str, known: list[tuple[str, Tasks]]) -> Tasks:
    owners = [tasks for name, tasks in known if name == queue]
    if not owners:
        names = ", ".join(sorted(dict(known)))
        raise InvalidInput(
            f"the modules have tasks of the queues {names} (choose one with --queue)"
        )
    if len(owners) > 1:
        raise InvalidInput(f"several `Tasks` have the queue `{queue}` (share one)")
    if owners[0].eager:
        raise InvalidInput(f"the tasks of `{queue}` are eager, so no worker gets them")
    return owners[0]


def _modules_of_django() -> Iterator[str]:
    for app in import_module("django.apps").apps.get_app_configs():
        if hasattr(app.module, "__path__") and find_spec(f"{app.name}.tasks"):
            yield f"{app.name}.tasks"
    # The views import the tasks that are in other modules.
    if urls := getattr(import_module("django.conf").settings, "ROOT_URLCONF", None):
        yield urls


def _create_backends() -> None:
    """Django creates a backend only at its first use."""
    import_string = import_module("django.utils.module_loading").import_string
    for alias, params in getattr(import_module("django.conf").settings, "TASKS", {}).items():
        kind = import_string(params["BACKEND"])
        if any(base.__module__ == "althing.django._backend" for base in kind.__mro__):
            kind(alias, params)


def _task_modules(package: str) -> Iterator[str]:
    """Looks at the files, because importing every package of a project has side effects."""
    for folder in map(Path, getattr(_import(package), "__path__", [])):
        for file in sorted(folder.rglob("*.py")):
            parts = [*package.split("."), *file.relative_to(folder).with_suffix("").parts]
            is_module = all(it.isidentifier() and it not in ("tests", "__main__") for it in parts)
            if is_module and "tasks" in parts:
                yield ".".join(parts).removesuffix(".__init__")


def _tasks_in(module: ModuleType) -> Iterator[Tasks]:
    variables = list(vars(module).values())
    # `isinstance` would resolve a lazy proxy, such as Flask's `request`.
    own = [it for it in variables if issubclass(type(it), Task | Tasks)]
    for function in (it for it in variables if type(it) is FunctionType):
        task = inspect.unwrap(function, stop=lambda it: type(it) is Task)
        if type(task) is Task and task not in own:
            hint = "put `@tasks.task` above the others"
            raise InvalidInput(f"the worker would skip a decorator of `{task.name}` ({hint})")
    return (it._tasks if isinstance(it, Task) else it for it in own)


def _import(module: str) -> ModuleType:
    hint = "name it as `import` does, and start in the folder that has it"
    if module.endswith(".py") or not all(it.isidentifier() for it in module.split(".")):
        raise InvalidInput(f"`{module}` is not the name of a module ({hint})")
    try:
        return import_module(module)
    except ModuleNotFoundError as error:
        if not f"{module}.".startswith(f"{error.name}."):
            raise
        raise InvalidInput(f"there is no module `{module}` ({hint})") from None
