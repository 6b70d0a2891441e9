"""Calls that name their function, and go through the engine as JSON."""

import hashlib
import json
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from typing import Any

from . import _codec
from ._carrier import Request, Result
from ._functions import Functions
from ._tenure import Tenure
from ._worker import Worker, failure
from .errors import Error, InvalidInput

# The room for the fields that differ between equal calls.
_TICKET_BYTES_MAX = 256


class JsonCalls:
    """A `Carrier`. Each worker claims its own tasks."""

    def __init__(
        self, functions: Functions, slots: int, tenure: Tenure, on_error: Callable[[Error], object]
    ) -> None:
        self._functions = functions
        self._slots = slots
        self._tenure = tenure
        self._bytes_max = tenure.job.input_bytes_max().wait() - _TICKET_BYTES_MAX
        self.answers = tenure.job.results(tenure.run)
        self._worker = Worker(tenure.job, functions, slots, on_error)

    def pack(self, request: Request) -> "_Call":
        function, args, kwargs, *_ = request
        text, circumstances = self._functions.encode(function, args, kwargs, self._slots > 0)
        if (size := len(text)) > self._bytes_max:
            hint = 'pass a path or a key instead of the data, or use `serializer="pickle"`'
            raise InvalidInput(
                f"the call has {size} bytes, the limit is {self._bytes_max} ({hint})"
            )
        return _Call(text, circumstances)

    def result(self, output: str | None) -> Result:
        return Result(_codec.decode(output or "null"))

    def is_current(self, output: str) -> bool:
        return True

    def exception(self, output: str | None, reason: str) -> BaseException:
        return failure(reason, output)

    def withdraw(self, numbers: list[int], ends_running: bool) -> list[int]:
        if not numbers:
            return []
        first = self._tenure.first_index
        indices = self._tenure.job.withdraw([first + number for number in numbers]).wait()
        return [index - first for index in indices]

    def is_waiting(self, number: int) -> bool:
        return False

    def stop(self) -> None:
        self.answers.close()

    def close(self) -> None:
        self._worker.stop()


class _Call:
    needs: Sequence[Future[Any]] = ()

    def __init__(self, text: str, circumstances: dict[str, Any]) -> None:
        self._text = text
        self._circumstances = circumstances

    def key(self) -> str:
        return hashlib.sha256(self._text.encode()).hexdigest()[:32]

    def enter(self, ticket: dict[str, Any]) -> str:
        # Both are objects, and a worker reads them as one.
        whole = f"{self._text[:-1]},{json.dumps(self._circumstances | ticket)[1:]}"
        self._text = ""
        return whole
