"""Writes an application into a folder of its own, and runs its scripts and its workers."""

import subprocess
import sys
from contextlib import AbstractContextManager
from pathlib import Path
from textwrap import dedent
from typing import Any

import pytest

from support import TIMEOUT, eventually, running

START = """
import asyncio, logging
from althing.tasks import *
tasks = Tasks("app", attempts=2, backoff=(0.01, 0.01))
def note(*words):
    with open("notes", "a") as file:
        file.write(" ".join(map(str, words)) + "\\n")
"""


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ALTHING_ENGINE", "sqlite:tasks.db")
    Path("notes").touch()


def save(path: str, source: str, start: str = START) -> None:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(start + dedent(source))


def run(source: str) -> None:
    subprocess.run([sys.executable, "-c", dedent(source)], check=True, timeout=TIMEOUT)


def worker(line: str, **options: Any) -> AbstractContextManager[subprocess.Popen[str]]:
    return running([sys.executable, "-m", "althing.worker", "-j1", *line.split()], **options)


def notes(count: int) -> list[str]:
    eventually(lambda: Path("notes").read_text().count("\n") >= count)
    return Path("notes").read_text().splitlines()
