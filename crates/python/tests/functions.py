"""Functions that jobs run, in the test's process and in workers."""

import os
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import wraps
from pathlib import Path


def power(base: int, exponent: int = 2) -> int:
    return int(base**exponent)


def process_id() -> int:
    return os.getpid()


def hang_once(marker: str) -> int:
    if not Path(marker).exists():
        Path(marker).touch()
        time.sleep(3600)
    return os.getpid()


def touch_later(marker: str) -> None:
    time.sleep(0.3)
    with ThreadPoolExecutor() as threads:
        threads.submit(Path(marker).touch)


def times(factor: int, function: Callable[[int], int]) -> Callable[[int], int]:
    return wraps(function)(lambda number: factor * function(number))


double, triple = times(2, power), times(3, power)


class Shop:
    def purge(self) -> None:
        pass

    @classmethod
    def kind(cls) -> str:
        return cls.__name__


class Outlet(Shop):
    pass


def reject(file: str) -> None:
    raise ValueError(file)
