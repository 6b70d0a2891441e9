"""Prints the processor time of each test, for the runner's list of the costliest."""

import os
from collections.abc import Generator

import pytest

_seconds: dict[str, float] = {}


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(
    item: pytest.Item, nextitem: pytest.Item | None
) -> Generator[None, object, object]:
    before = _spent()
    result = yield
    # The shared servers end with the last test, which would be charged for all their work.
    if nextitem:
        _seconds[f"{item.path.name}::{item.name}"] = _spent() - before
    return result


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if terminalreporter.verbosity > 0:
        for test, seconds in _seconds.items():
            terminalreporter.write_line(f"cpu {seconds:.2f} {test}")


def _spent() -> float:
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system
