"""Says why a call runs although an earlier run has left results."""

import json
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from .._base import log
from .program import Snapshot

_NAMED_PARTS_MAX = 5


class Key(NamedTuple):
    """The hashes that two equal calls share."""

    program: str
    function: str
    arguments: str

    def __str__(self) -> str:
        return ".".join(self)


class Explainer:
    """Keeps the parts of each program beside its results, for the next run."""

    def __init__(self, name: str, folder: Path, kept: Iterable[str]) -> None:
        self._name = name
        self._folder = folder
        self._kept = set(kept)
        keys = (Key(*it.split(".")) if "." in it else None for it in sorted(self._kept))
        self._by_arguments = {key and key.arguments: key for key in keys}
        self._recorded: set[str] = set()
        self._compared: set[tuple[str, str]] = set()
        self._reasons: set[str] = set()

    def note_run(self, key: Key, program: Snapshot) -> None:
        """Takes a call that has no kept result."""
        if key.program not in self._recorded:
            self._recorded.add(key.program)
            # Without it, the next run only gives a vaguer reason.
            with suppress(OSError):
                self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
                self._file_of(key.program).write_text(json.dumps(program.parts))

        earlier = self._by_arguments.get(key.arguments)
        if str(key) in self._kept or not earlier:
            if None in self._by_arguments:
                self._say("the version of Althing has changed")
        elif earlier.program == key.program:
            self._say("their function has changed, or a variable that it reads")
        elif (earlier.program, key.program) not in self._compared:
            self._compared.add((earlier.program, key.program))
            self._say(f"this has changed: {self._changes(earlier.program, program)}")

    def note_changed_file(self, path: str) -> None:
        self._say(f"this has changed: {path}")

    def note_end(self, unused: int) -> None:
        if unused and not self._reasons:
            message = "`%s` has not used %d earlier results, because no call was equal to theirs"
            log.warning(message, self._name, unused)

    def _changes(self, earlier: str, program: Snapshot) -> str:
        try:
            before = json.loads(self._file_of(earlier).read_text())
        except OSError, ValueError:
            return "a module, one of its variables, or the working folder"

        changed = sorted({name for name, _ in before.items() ^ program.parts.items()}, reverse=True)
        rest = len(changed) - _NAMED_PARTS_MAX
        return ", ".join(changed[:_NAMED_PARTS_MAX]) + (f" and {rest} more" if rest > 0 else "")

    def _file_of(self, program: str) -> Path:
        return self._folder / f"{program}.json"

    def _say(self, reason: str) -> None:
        if reason not in self._reasons:
            self._reasons.add(reason)
            log.warning("`%s` runs finished calls again, because %s", self._name, reason)
