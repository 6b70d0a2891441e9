"""The settings of one task."""

from dataclasses import dataclass
from typing import TypedDict

from .. import _althing
from .._base import Consuming
from ..errors import InvalidInput
from ..records import Duration, Policy
from ._results import seconds

Exceptions = type[BaseException] | tuple[type[BaseException], ...]


class Settings(TypedDict, total=False):
    """The arguments of `Tasks.task`."""

    name: str | None
    attempts: int | None
    time_limit: Duration | None
    soft_time_limit: Duration | None
    backoff: tuple[Duration, Duration] | None
    retry_on: Exceptions
    expires: Duration | None
    queue: str | None
    keep_result: Duration | None
    version: int
    cron: str | None
    zone: str
    overlap: bool


@dataclass(frozen=True)
class Rules:
    policy: Policy
    """What it lacks comes from `Tasks`."""
    soft_time_limit: float | None
    retry_on: Exceptions
    queue: str | None
    expires: Duration | None
    keep_result: float | None
    version: int
    schedule: tuple[str, str, bool] | None

    @classmethod
    def of(cls, settings: Settings) -> "Rules":
        if unknown := settings.keys() - Settings.__annotations__.keys():
            raise TypeError(f"a task has no setting `{min(unknown)}`")

        cron = settings.get("cron")
        schedule = (cron or "", settings.get("zone", "UTC"), settings.get("overlap", False))
        rules = cls(
            Policy(settings.get("attempts"), settings.get("backoff"), settings.get("time_limit")),
            seconds(settings.get("soft_time_limit")),
            settings.get("retry_on", BaseException),
            settings.get("queue"),
            settings.get("expires"),
            seconds(settings.get("keep_result")),
            settings.get("version", 1),
            None if cron is None else schedule,
        )

        if rules.policy.attempts is not None and rules.policy.attempts < 1:
            raise InvalidInput("a task needs at least one attempt")
        if not 1 <= rules.version < 2**32:
            raise InvalidInput("the version of a task is a number from 1")
        # This refuses a list, and anything else that `except` does not take.
        issubclass(type(None), rules.retry_on)
        return rules

    def check_within(self, queue: str, defaults: Consuming) -> None:
        """Refuses what is invalid together with the name and the settings of `Tasks`."""
        time_limit = (
            defaults.time_limit if self.policy.time_limit is None else self.policy.time_limit
        )
        backoff = defaults.backoff if self.policy.backoff is None else self.policy.backoff
        check_queue(self.queue or queue, defaults._replace(time_limit=time_limit, backoff=backoff))

        if self.policy.attempts is None and defaults.attempts < 1:
            raise InvalidInput("a task needs at least one attempt")
        soft_limit = self.soft_time_limit
        if soft_limit is not None and not 0 < soft_limit < (seconds(time_limit) or float("inf")):
            raise InvalidInput("`soft_time_limit` must be above zero, and below `time_limit`")


def check_queue(queue: str, settings: Consuming) -> None:
    """Refuses an invalid name or setting at the import, and not at the first send."""
    _althing.Queue(_althing.Connection("mem:"), queue, "default", settings)
