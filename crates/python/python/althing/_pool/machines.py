"""Where pickled calls run, and the commands that start their processes."""

import os
import shlex
import sys
from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass
from pathlib import Path
from typing import NamedTuple

from .. import _althing
from ..errors import InvalidInput
from ..records import Duration

# The last number counts the changes of what a submitter and a process say to each other.
VERSION = (
    f"{sys.implementation.name} {sys.version_info.major}.{sys.version_info.minor} "
    f"with althing {_althing.VERSION} (calls 2)"
)
# With `-P`, no file in the working folder hides a module that the start needs.
INTERPRETER = ([sys.executable, "-P", "-m", f"{__package__}.process"], VERSION)


@dataclass(frozen=True)
class Machines:
    """The machines on which an executor starts workers. They need no access to the engine."""

    hosts: Sequence[str] = ()
    """Each is `[CORES/][USER@]HOST[:PORT]` for ssh, or `:` for this machine."""
    _: KW_ONLY
    ssh: str | None = None
    """Runs in place of `ssh`, as in `ssh -F config`."""
    python: str | None = None
    """Shell code that runs Python there. The default is this Python's path, or else `python3`."""
    slurm: bool = False
    """Uses all nodes of this Slurm allocation. Outside of one, it submits workers."""
    sbatch: str | None = None
    """Submits workers with these options of `sbatch`, as in `-p short -c 16`."""
    workers: int = 10
    """The most workers that are submitted at a time."""
    idle: Duration = 30
    """The time without a call after which a submitted worker gives its node back."""

    def __post_init__(self) -> None:
        hosts = [self.hosts] if isinstance(self.hosts, str) else self.hosts
        object.__setattr__(self, "hosts", tuple(hosts))
        if self.workers < 1:
            raise InvalidInput("`workers` must be at least 1")


class Plan(NamedTuple):
    """The settings of one run, for the extension module."""

    name: str
    run: int
    lease: Duration
    agent: str
    kept: Path | None


def agent_command(machines: Machines) -> str:
    """Returns the shell code that starts a worker at the far end of `ssh` or `srun`."""
    usual = f'own={shlex.quote(sys.executable)}; [ -x "$own" ] || own=python3; exec "$own"'
    return f"{machines.python or usual} -P -m {__package__}.agent"


def address() -> tuple[str | None, str | None]:
    """Returns where this process listens for other machines, and where they reach it."""
    listen = os.environ.get("ALTHING_SHARE_LISTEN") or None
    advertise = os.environ.get("ALTHING_SHARE_ADVERTISE") or None
    return listen, advertise
