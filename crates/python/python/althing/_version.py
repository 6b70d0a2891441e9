"""Hashes the code that a function runs, so that a job never mixes two versions of it.

The hashes are of the source text, which is the same for all versions of Python. A file can have
changed since this process loaded it, so what is loaded counts too where it differs from the file.
"""

import ast
import hashlib
import inspect
import os
import symtable
import sys
import tokenize
import warnings
from collections.abc import Callable, Iterator
from contextlib import suppress
from importlib.util import resolve_name
from itertools import islice
from pathlib import Path
from types import CodeType, FunctionType, MappingProxyType, ModuleType
from typing import Any

from ._imports import imported_by, sources_of
from ._source import globals_read
from ._system import start_time

type Variables = dict[str, Any]

# Each call carries a hash for each module. The nearest ones count.
_MODULES_MAX = 32
_REGISTRY_ITEMS_MAX = 1000
# Stands for all names of a module that is used as a value, as in `getattr(module, name)`.
_EVERYTHING = "__dict__"
# Starts the key of a module that a function imports when it runs.
_LATE = "import "
_MUTATORS = {"add", "append", "extend", "insert", "pop", "remove", "setdefault", "update"}


def version_of(function: Callable[..., object], variables: Variables, name: str) -> dict[str, str]:
    """Hashes what `name` uses of its own module, under the key "", and of the program's others."""
    home = str(variables.get("__name__"))
    if not variables or _is_standard(variables):
        return {}
    modules = {home: _Module(variables)}
    wanted = [(variables, name)]
    for owner, used in wanted:
        key = str(owner.get("__name__"))
        if key not in modules and len(modules) < _MODULES_MAX and is_of_program(owner, home):
            modules[key] = _Module(owner)
        if key in modules:
            wanted += modules[key].use(used)
    version = {
        "" if key == home else key: _hash(sorted(module.used.items()))
        for key, module in modules.items()
        if module.used
    }
    late = [name for module in modules.values() for name in module.late_imports]
    sources = sources_of(sorted(late), lambda found: is_of_program(found, home))
    for key, text in islice(sources, _MODULES_MAX):
        loaded = _Module(loaded_variables(key))
        version[_LATE + key] = _hash([text, *loaded.differences()])
    # At the prompt and in a notebook, only the compiled code is left.
    return version or {f"<{sys.implementation.cache_tag}>": _hash([*map(_shape, _codes(function))])}


class LateImports:
    """The modules of a version that are not loaded yet. Their files can change until they are."""

    def __init__(self, version: dict[str, str]) -> None:
        names = [key.removeprefix(_LATE) for key in version if key.startswith(_LATE)]
        self._awaited = {name: version[_LATE + name] for name in names if name not in sys.modules}
        self._changed: str | None = None

    def changed(self) -> str | None:
        """Returns a module that was loaded from another text than the version has."""
        for name, expected in self._awaited.copy().items():
            if name in sys.modules:
                _, text = next(sources_of([name], lambda _: True), (name, None))
                if _hash([text]) != expected:
                    self._changed = name
                self._awaited.pop(name, None)
        return self._changed


class _Module:
    """The source of a loaded module, and the part of it that a function uses."""

    def __init__(self, variables: Variables) -> None:
        self.used: dict[str, list[str]] = {}
        self.late_imports: set[str] = set()
        self._variables = variables
        self._file = str(variables.get("__file__"))
        self._statements: dict[str, list[ast.stmt]] = {}
        self._seen: set[str] = set()
        # The code in the file, if that is newer than this process.
        self._newer: set[str] | None = None
        self._rebound: set[str] = set()
        try:
            if self._file.endswith(".py") or os.path.isfile(self._file):
                self._read()
        except (OSError, SyntaxError, ValueError) as error:
            # A path into a zip file has no source to compare.
            is_source = self._file.endswith(".py") and not isinstance(error, NotADirectoryError)
            self._newer = set() if is_source else None

    def _read(self) -> None:
        with tokenize.open(self._file) as file, warnings.catch_warnings(action="ignore"):
            source = file.read()
            tree = ast.parse(source)
            if os.stat(self._file).st_ctime >= _STARTED:
                compiled = compile(source, self._file, "exec", dont_inherit=True)
                self._newer = set(map(_shape, _nested(compiled)))
        self._lines = source.encode().split(b"\n")
        for node in ast.walk(tree):
            self._rebound.update(node.names if isinstance(node, ast.Global) else ())
        for statement in tree.body:
            for name, part in _bindings(statement):
                self._statements.setdefault(name, []).append(part)

    def use(self, name: str) -> Iterator[tuple[Variables, str]]:
        """Records what defines a name, and yields the names that this uses, with their modules."""
        if name in self._seen:
            return
        self._seen.add(name)
        if name == _EVERYTHING:
            yield from ((self._variables, each) for each in self._statements)
            return
        texts = self._loaded_instead(name)
        for node in self._statements.get(name) or self._statements.get("*", []):
            if isinstance(node, ast.Import | ast.ImportFrom):
                for alias in node.names:
                    if _bound_name(alias) in (name, "*"):
                        texts.append(f"{getattr(node, 'module', '')} {alias.name}")
                        yield from self._imported(node, alias.name.replace("*", name))
            else:
                texts.append(self._text(node))
                yield from self._read_by(node)
                self.late_imports.update(imported_by(node, self._variables.get("__package__")))
        for part in _registered(self._variables.get(name)):
            if module := sys.modules.get(part.__module__):
                yield vars(module), part.__qualname__.partition(".")[0]
        if texts:
            self.used[name] = texts

    def differences(self) -> list[str]:
        """Describes all loaded code and constants that the file no longer has."""
        return [text for name in sorted(self._variables) for text in self._loaded_instead(name)]

    def _text(self, node: ast.stmt | ast.expr) -> str:
        lines = self._lines[node.lineno - 1 : node.end_lineno]
        lines[-1] = lines[-1][: node.end_col_offset]
        decorators = "".join(
            f"@{self._text(part)}\n" for part in getattr(node, "decorator_list", [])
        )
        return decorators + b"\n".join(lines)[node.col_offset :].decode()

    def _imported(self, node: ast.stmt, name: str) -> Iterator[tuple[Variables, str]]:
        if isinstance(node, ast.ImportFrom):
            with suppress(ImportError, KeyError, TypeError):
                relative = "." * node.level + (node.module or "")
                module = sys.modules[resolve_name(relative, self._variables.get("__package__"))]
                yield vars(module), name

    def _read_by(self, node: ast.stmt) -> Iterator[tuple[Variables, str]]:
        scope = symtable.symtable(ast.unparse(node), self._file, "exec")
        yield from ((self._variables, name) for name in sorted(globals_read(scope)))
        for part in ast.walk(node):
            if isinstance(part, ast.Attribute) and (owner := self._module_at(part.value)):
                yield owner, part.attr
            elif isinstance(part, ast.Call):
                owners = filter(None, map(self._module_at, part.args))
                yield from ((passed, _EVERYTHING) for passed in owners)

    def _module_at(self, node: ast.expr) -> Variables:
        found = None
        if isinstance(node, ast.Name):
            found = self._variables.get(node.id)
        elif isinstance(node, ast.Attribute):
            found = self._module_at(node.value).get(node.attr)
        return vars(found) if type(found) is ModuleType else {}

    def _loaded_instead(self, name: str) -> list[str]:
        """Describes the code and the constants under this name that the file no longer has."""
        if self._newer is None or name not in self._variables:
            return []
        value = self._variables[name]
        own = [_shape(code) for code in _codes(value) if code.co_filename == self._file]
        stale = [shape for shape in own if shape not in self._newer]
        pairs: list[tuple[ast.expr, object]] = []
        match self._statements.get(name) if name not in self._rebound else None:
            case [
                ast.Assign([ast.Name()], written)
                | ast.AnnAssign(ast.Name(), _, ast.expr() as written)
            ]:
                pairs = [(written, value)]
            case [ast.FunctionDef(args=arguments, decorator_list=[])] if (
                type(value) is FunctionType
            ):
                pairs = list(zip(arguments.defaults, value.__defaults__ or (), strict=False))
        return stale + [ascii(loaded) for node, loaded in pairs if _differs(node, loaded)]


def loaded_variables(name: str) -> Variables:
    """Returns the variables of a module, or none if it is not loaded."""
    module = sys.modules.get(name)
    return vars(module) if type(module) is ModuleType else {}


def _differs(written: ast.expr, loaded: Any) -> bool:
    with suppress(ValueError, TypeError):
        literal = ast.literal_eval(written)
        # A program fills these itself.
        return literal not in (None, [], {}, set()) and (literal == loaded) is not True
    return False


def _bindings(node: ast.AST) -> Iterator[tuple[str, ast.stmt]]:
    """Yields each global name with a statement that sets or fills it."""
    match node:
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
            yield node.name, node
        case ast.Import() | ast.ImportFrom():
            yield from ((name, node) for name in {_bound_name(alias) for alias in node.names})
        case ast.Assign() | ast.AnnAssign() | ast.AugAssign():
            targets = node.targets if isinstance(node, ast.Assign) else [node.target]
            parts = (part for target in targets for part in ast.walk(target))
            yield from ((part.id, node) for part in parts if isinstance(part, ast.Name))
        case ast.Expr(ast.Call(ast.Attribute(ast.Name(name), method))) if method in _MUTATORS:
            yield name, node
        case ast.stmt() | ast.excepthandler() | ast.match_case():
            inner = [pair for child in ast.iter_child_nodes(node) for pair in _bindings(child)]
            yield from inner
            if condition := _condition(node):
                yield from ((name, condition) for name in dict(inner))


def _condition(node: ast.AST) -> ast.stmt | None:
    """Returns what decides whether, or how often, the statements in `node` run."""
    match node:
        # A copy of a script's function can stand outside of this condition.
        case ast.If(ast.Compare(ast.Name("__name__"))):
            pass
        case ast.If(value) | ast.While(value) | ast.For(iter=value) | ast.Match(value):
            return ast.copy_location(ast.Expr(value), value)
    return None


def _registered(value: Any) -> Iterator[Any]:
    """Yields the functions and classes in a table that decorators fill."""
    if type(value) is FunctionType:
        value = vars(value).get("registry")  # As in `functools.singledispatch`.
    if issubclass(type(value), dict):
        value = list(islice(dict.values(value), _REGISTRY_ITEMS_MAX))
    elif type(value) is MappingProxyType:
        value = list(value.values())
    for item in value[:_REGISTRY_ITEMS_MAX] if type(value) in (list, tuple) else ():
        if issubclass(type(item), FunctionType | type):
            yield item


def _bound_name(alias: ast.alias) -> str:
    return alias.asname or alias.name.partition(".")[0]


def _codes(value: Any) -> Iterator[CodeType]:
    """Yields the code of a function, of what it wraps, or of the methods of a class."""
    # `isinstance` and `getattr` would wake a lazy object, such as Django's settings.
    for member in vars(value).values() if issubclass(type(value), type) else [value]:
        is_method = type(member) in (classmethod, staticmethod)
        inner = (
            member.__func__ if is_method else inspect.getattr_static(member, "__wrapped__", None)
        )
        innermost = inspect.unwrap(inner) if type(inner) is FunctionType else None
        yield from (part.__code__ for part in (member, innermost) if type(part) is FunctionType)


def _nested(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _nested(constant)


def _shape(value: object) -> str:
    """Describes compiled code without its file and its lines."""
    if isinstance(value, CodeType):
        constants = [*map(_shape, value.co_consts)]
        return _hash([value.co_qualname, value.co_code, value.co_names, constants])
    return ascii(sorted(map(ascii, value)) if isinstance(value, frozenset) else value)


def _is_standard(variables: Variables) -> bool:
    file = Path(variables.get("__file__") or os.__file__)
    package = str(variables.get("__name__")).partition(".")[0]
    return package in sys.stdlib_module_names and file.is_relative_to(Path(os.__file__).parent)


def is_of_program(variables: Variables, home: str) -> bool:
    """Returns whether a module is in the function's own package, or is not installed."""
    package = str(variables.get("__name__")).partition(".")[0]
    folders = Path(variables.get("__file__") or "").parts
    is_installed = package == __package__ or {"site-packages", "dist-packages"} & {*folders}
    return package == home.partition(".")[0] or not (is_installed or _is_standard(variables))


def _hash(value: object) -> str:
    return hashlib.sha256(ascii(value).encode()).hexdigest()[:16]


_STARTED = start_time()
