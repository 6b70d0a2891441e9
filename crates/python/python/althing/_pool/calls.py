"""The submitter's side of pickled calls."""

import hashlib
import json
import shutil
from collections.abc import Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import cached_property
from typing import Any, NamedTuple

from .. import _althing
from .._base import Session, log
from .._callables import require_plain
from .._carrier import Function, Request, Result, Settings
from .._futures import CallFuture
from .._tenure import Tenure
from ..errors import TaskFailed
from .files import File, OwnFolder
from .fingerprint import fingerprint
from .initializer import Initializer, add_scopes
from .machines import INTERPRETER, Plan, address, agent_command
from .parcels import Packer, Parcel, Pickler, ValuePickler, unpack
from .program import Program, Snapshot
from .resuming import Explainer, Key
from .sources import first_changed


class WorkerTraceback(Exception):
    """The cause of a call's exception, which shows where that was raised."""


class _Start(NamedTuple):
    """What the calls of one function share."""

    packer: Packer
    fingerprint: bytes


class PickledCalls:
    """A `Carrier`. This process holds all tasks, and sends each call to a process."""

    def __init__(self, session: Session, settings: Settings, tenure: Tenure) -> None:
        self._kept = tenure.folder if settings.resumes else None
        agent = agent_command(settings.machines)
        plan = Plan(settings.name, tenure.run, settings.lease, agent, self._kept)
        self._pool, self.answers = _althing.Pool.open(plan, INTERPRETER)
        self._folder = OwnFolder(self._pool.folder)
        self._initializer = settings.initializer and Initializer(
            self._folder, *settings.initializer
        )
        self._program = Program(self._folder, self._initializer, settings.resumes)
        self._tenure = tenure
        self._explainer = Explainer(settings.name, self._kept, tenure.kept) if self._kept else None
        self._differences: set[str] = set()
        self._work = self._pool.work(
            session.connection, settings.slots, settings.machines, address()
        )

    def pack(self, request: Request) -> "_Call":
        function, args, kwargs, batch, position = request
        if batch is None:
            start = self._start(function)
            packer = start.packer
        else:
            start = batch[self] = batch.get(self) or self._start(function)
            packer = start.packer.branch()
        packer.add([tuple(kwargs), *args, *kwargs.values()])
        if self._initializer:
            add_scopes(packer)
        self._folder.keep_for_next_call(packer.parcel.files)

        # Two fingerprints cannot tell which futures the function and the arguments share.
        rest = (function if start.packer.pickler.needs else None, args, kwargs)
        fingerprints = (start.fingerprint, fingerprint(rest) if self._kept else b"")
        codes = start.packer.pickler.codes | packer.pickler.codes
        program = self._program.snapshot(codes, position)
        return _Call(self._pool, packer, program, fingerprints, self._explainer)

    def scatter(self, value: object) -> Result:
        packer = Packer(self._folder, ValuePickler)
        packer.add([value])
        if self._initializer:
            add_scopes(packer)
        return Result(value, packer.parcel)

    def is_current(self, output: str) -> bool:
        changed = first_changed(json.loads(json.loads(output)["text"]).get("sources", {}))
        if changed and self._explainer:
            self._explainer.note_changed_file(changed)
        return not changed

    def result(self, output: str | None) -> Result:
        parcel = self._receive(output or "")
        return Result(unpack(parcel.layout, self._folder)[0], parcel)

    def exception(self, output: str | None, reason: str) -> BaseException:
        error: BaseException = TaskFailed(reason)
        if output is not None:
            parcel = self._receive(output)
            with suppress(Exception):
                [raised] = unpack(parcel.layout, self._folder)
                error = error if raised is None else raised
            error.__cause__ = WorkerTraceback(parcel.layout["traceback"])
        return error

    def withdraw(self, numbers: list[int], ends_running: bool) -> list[int]:
        return self._pool.withdraw(numbers, ends_running)

    def is_waiting(self, number: int) -> bool:
        return self._pool.is_waiting(number)

    def stop(self) -> None:
        self._pool.stop()

    def close(self) -> None:
        self.stop()
        if self._explainer:
            self._explainer.note_end(sum(map(len, self._tenure.kept.values())))
        try:
            self._work.wait()
        finally:
            shutil.rmtree(self._folder.path, ignore_errors=True)

    def _start(self, function: Function) -> _Start:
        require_plain(function)
        packer = Packer(self._folder, Pickler)
        packer.add([function])
        return _Start(packer, fingerprint(function) if self._kept else b"")

    def _receive(self, output: str) -> Parcel:
        received = json.loads(output)
        layout = json.loads(received["text"])
        layout.pop("sources", None)
        for difference in set(layout.pop("differences", ())) - self._differences:
            self._differences.add(difference)
            log.warning("%s, so results can differ", difference)
        paths = [self._folder.path / name for name in received["files"]]
        for path in paths:
            if self._kept and not path.exists():
                path.symlink_to(self._kept / path.name)
        return Parcel(self._folder, layout, [File(path, is_owned=True) for path in paths])


class _Call:
    def __init__(
        self,
        pool: _althing.Pool,
        packer: Packer,
        program: Snapshot,
        fingerprints: tuple[bytes, bytes],
        explainer: Explainer | None,
    ) -> None:
        """`fingerprints` are those of the function and of the arguments."""
        self.needs: Sequence[Future[Any]] = packer.pickler.needs
        self._pool = pool
        self._parcel = packer.parcel
        self._program = program
        self._fingerprints = fingerprints
        self._explainer = explainer

    def key(self) -> str:
        return str(self._key)

    def enter(self, ticket: dict[str, Any]) -> str:
        if self._explainer:
            self._explainer.note_run(self._key, self._program)

        files = [*self._program.files, *self._parcel.files]
        layout = {**self._parcel.layout, "program": files[0].path.name}
        if self.needs:
            files += [file for parcel in self._needed for file in parcel.files]
            # Many small results together need a file too.
            self._layouts = Packer(self._parcel.folder, Pickler).add(
                [[it.layout for it in self._needed]]
            )
            files += self._layouts.files
            layout["needs"] = self._layouts.layout
        self._pool.add(ticket["number"], json.dumps(layout), [it.path.name for it in files])
        return json.dumps(ticket)

    @cached_property
    def _key(self) -> Key:
        function, arguments = self._fingerprints
        digest = hashlib.sha256(arguments)
        for parcel in self._needed:
            if not parcel.fingerprint:
                parcel.fingerprint = fingerprint(unpack(parcel.layout, parcel.folder))
            digest.update(parcel.fingerprint)
        return Key(self._program.digest, function.hex()[:16], digest.hexdigest()[:32])

    @cached_property
    def _needed(self) -> list[Parcel]:
        return [self._parcel_of(need) for need in self.needs]

    def _parcel_of(self, need: Future[Any]) -> Parcel:
        folder = self._parcel.folder
        parcel: Parcel | None = need._parcel if isinstance(need, CallFuture) else None
        if parcel and parcel.folder is folder:
            return parcel
        return Packer(folder, ValuePickler).add([need.result()])
