"""Leaves to the soak the repetitions of a test on engines that are alike for Python.

Rust's suites prove the engines. For Python, SQLite differs, because it runs inside the process and
shares its file locks. So a test runs on SQLite with both APIs, and on one server.
"""

from collections import defaultdict

import pytest

from support import IS_SOAK

ENGINES = ["sqlite", "postgres", "redis", "mem"]
"""A test takes the first of these that it has, and the first server."""
SERVERS = ["postgres", "redis"]


def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    if IS_SOAK:
        return

    variants_of_tests = defaultdict(list)
    for item in items:
        if hasattr(item, "callspec") and item.callspec.params.get("url") in ENGINES:
            variants_of_tests[item.function].append(item)

    for variants in variants_of_tests.values():
        for item in _repetitions(variants):
            item.add_marker(pytest.mark.skip(reason="needs soak"))


def _repetitions(variants: list[pytest.Function]) -> list[pytest.Function]:
    offered = {item.callspec.params["url"] for item in variants}
    first = next(engine for engine in ENGINES if engine in offered)
    server = next((engine for engine in SERVERS if engine in offered), None)

    def is_kept(engine: object, api: object) -> bool:
        return engine == first or (engine == server and api != "aio")

    return [
        item
        for item in variants
        if not is_kept(item.callspec.params["url"], item.callspec.params.get("api"))
    ]
