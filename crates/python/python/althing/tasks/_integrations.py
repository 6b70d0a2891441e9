"""The hooks for Sentry, OpenTelemetry and Django. Each acts once the program uses its library."""

import asyncio
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from importlib import import_module

from . import _deaths, _hooks
from ._attempt import Attempt, log
from ._deaths import DeadTask
from ._hooks import Outgoing


def install() -> None:
    _hooks.sends.add(_trace_send, "opentelemetry.trace")
    _hooks.sends.add(_pass_sentry_trace, "sentry_sdk")
    _hooks.attempts.add(_trace_attempt, "opentelemetry.trace")
    _hooks.attempts.add(_open_sentry_scope, "sentry_sdk")
    _deaths.hooks.append(_report_to_sentry)
    _hooks.attempts.add(_renew_connections, "django.db")
    _hooks.async_attempts.add(_own_connections, "django.db")


def _trace_send(outgoing: Outgoing) -> Iterator[None]:
    from opentelemetry import propagate, trace

    with trace.get_tracer("althing").start_as_current_span(
        f"send {outgoing.task}",
        kind=trace.SpanKind.PRODUCER,
        attributes=_attributes("send", outgoing.queue),
    ):
        propagate.inject(outgoing.headers)
        yield


def _trace_attempt(attempt: Attempt) -> Iterator[None]:
    from opentelemetry import context, propagate, trace

    attributes = _attributes("process", attempt.queue) | {"messaging.message.id": attempt.id}
    # The context also has the sender's baggage.
    token = context.attach(propagate.extract(attempt.message.headers))
    try:
        with trace.get_tracer("althing").start_as_current_span(
            f"process {attempt.task}", kind=trace.SpanKind.CONSUMER, attributes=attributes
        ):
            yield
    finally:
        context.detach(token)


def _attributes(operation: str, queue: str) -> dict[str, str]:
    return {
        "messaging.system": "althing",
        "messaging.operation.type": operation,
        "messaging.destination.name": queue,
    }


def _has_sentry() -> bool:
    """Version 1 has neither this function nor the scopes of version 2."""
    return bool(getattr(import_module("sentry_sdk"), "is_initialized", bool)())


def _pass_sentry_trace(outgoing: Outgoing) -> Iterator[None]:
    import sentry_sdk

    # All ticks would share the one trace of their worker.
    if not outgoing.is_scheduled and _has_sentry() and (parent := sentry_sdk.get_traceparent()):
        outgoing.headers["sentry-trace"] = parent
        parts = [outgoing.headers.get("baggage"), sentry_sdk.get_baggage()]
        outgoing.headers["baggage"] = ",".join(filter(None, parts))
    yield


def _open_sentry_scope(attempt: Attempt) -> Iterator[None]:
    import sentry_sdk
    from sentry_sdk.integrations import logging

    if not _has_sentry():
        yield
        return
    # The worker's log line of each failed attempt would be an event too.
    getattr(logging, "ignore_logger_for_events", logging.ignore_logger)(log.name)
    with sentry_sdk.isolation_scope() as scope:
        scope.clear_breadcrumbs()
        scope.set_tags({"task": attempt.task, "task_id": attempt.id, "queue": attempt.queue})
        sentry_sdk.get_current_scope().set_transaction_name(attempt.task)
        sentry_sdk.continue_trace(dict(attempt.message.headers))
        yield


def _report_to_sentry(dead: DeadTask) -> None:
    if "sentry_sdk" not in sys.modules or not _has_sentry():
        return
    import sentry_sdk

    with sentry_sdk.isolation_scope() as scope:
        scope.set_tags({"task": dead.task, "task_id": dead.id, "queue": dead.queue})
        if dead.error:
            sentry_sdk.capture_exception(dead.error)
            return

        # No scope of its attempt is left.
        scope.clear_breadcrumbs()
        sentry_sdk.continue_trace(dict(dead.message.headers))
        scope.fingerprint = ["althing", dead.task]
        sentry_sdk.capture_message(f"the task `{dead.task}` is dead: {dead.reason}", "error")


def _renew_connections(attempt: Attempt) -> Iterator[None]:
    """Drops Django's broken and expired connections, as around a request."""
    _close_old_connections(attempt)
    try:
        yield
    finally:
        _close_old_connections(attempt)


async def _own_connections(attempt: Attempt) -> AsyncIterator[None]:
    """Gives the queries of an `async def` a thread of their own, as an ASGI request has."""
    if not _has_own_connections(attempt):
        yield
        return

    sync = import_module("asgiref.sync")
    async with sync.ThreadSensitiveContext():
        try:
            yield
        finally:
            # The thread ends, so no later attempt could use them.
            await sync.sync_to_async(import_module("django.db").connections.close_all)()


def _close_old_connections(attempt: Attempt) -> None:
    with suppress(RuntimeError):
        asyncio.get_running_loop()
        return
    if _has_own_connections(attempt):
        import_module("django.db").close_old_connections()


def _has_own_connections(attempt: Attempt) -> bool:
    """A local attempt shares the connection and the transaction of its test."""
    return not attempt.is_local and bool(import_module("django.conf").settings.configured)
