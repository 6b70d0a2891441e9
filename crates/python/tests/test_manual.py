"""Follows each page that has a shell session from an empty folder, and compares the output."""

import fcntl
import os
import re
import shutil
import socket
import subprocess
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import replace
from importlib.metadata import version
from pathlib import Path

import pytest

import servers
from manual_pages import Exchange, SavedFile, remarks, steps
from manual_terminal import Terminal
from support import IS_SOAK, REPOSITORY, TIMEOUT, free_port

# `cargo xtask tidy` checks that a translation has the same blocks.
PAGES = [
    str(path.relative_to(REPOSITORY))
    for path in [REPOSITORY / "README.md", *sorted(REPOSITORY.glob("docs/**/*.md"))]
    if "\n```console" in path.read_text() and ".zh-CN" not in path.name
]
VARYING = [
    r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:[.,]\d+)?",
    r"\b\d+(?:\.\d+)?(?: ?ms| ?s|/s)\b",
    r"\b[0-9a-f]{12,}\b",
    r"(?<=[\w\]]:)\d{2,}\b|(?<=\[)\d{2,}(?=\])",
]
"""Times, durations and rates, tokens and IDs, and ports and process IDs."""
BUILD_TIMEOUT = 12 * TIMEOUT
RELEASE = "2974415f"
"""The last release. A program that follows its manual keeps working."""
UPGRADE_STEPS: dict[str, tuple[str, str]] = {}
"""For words of a step in the changelog, the text of that manual which it changes, and to what."""


@pytest.mark.timeout(BUILD_TIMEOUT + 2 * TIMEOUT)
@pytest.mark.parametrize("page", PAGES)
def test_the_page_prints_what_it_shows(page: str, tmp_path: Path) -> None:
    _follow((REPOSITORY / page).read_text(), tmp_path)


def _git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], cwd=REPOSITORY, text=True)


def _released_pages() -> list[object]:
    if not IS_SOAK:
        return [pytest.param("", marks=pytest.mark.skip(reason="needs soak"))]
    pages = _git("grep", "--name-only", "^```console", RELEASE, "--", "README.md", "docs")
    return [page for page in pages.split() if ".zh-CN" not in page]


@pytest.mark.timeout(BUILD_TIMEOUT + 2 * TIMEOUT)
@pytest.mark.parametrize("page", _released_pages())
def test_the_page_of_the_last_release_prints_what_it_shows(page: str, tmp_path: Path) -> None:
    changelog = " ".join((REPOSITORY / "CHANGELOG.md").read_text().split())
    assert [step for step in UPGRADE_STEPS if step not in changelog] == []
    changes = {"althing 0.3.0": f"althing {version('althing')}", **dict(UPGRADE_STEPS.values())}
    _follow(_fill(_git("show", page), changes), tmp_path)


@pytest.mark.skipif(not IS_SOAK, reason="needs soak")
@pytest.mark.timeout(3 * BUILD_TIMEOUT)
def test_the_rust_samples_of_the_last_release_pass(tmp_path: Path) -> None:
    pages = _git("grep", "--name-only", "^```rust", RELEASE, "--", "README.md", "docs").split()
    manual = tmp_path / "manual.md"
    manual.write_text(
        "\n".join(_git("show", page) for page in pages if "getting-started" not in page)
    )

    variables = {"ALTHING_RELEASED_MANUAL": str(manual), "RUSTDOCFLAGS": "--cfg released_manual"}
    doctests = "cargo test --doc --package althing-conformance --features sqlx manual::Released"
    output = subprocess.check_output(
        doctests.split(),
        cwd=REPOSITORY,
        env=os.environ | _prepare_cargo(tmp_path) | variables,
        text=True,
    )
    assert re.search(r"ok\. [1-9]\d* passed", output), output


def test_each_rust_sample_is_a_doctest_without_hidden_lines() -> None:
    doctests = (REPOSITORY / "crates/conformance/src/manual.rs").read_text()
    for path in REPOSITORY.glob("docs/**/*.md"):
        for sample in re.findall(r"(?ms)^```rust[\w,]*\n(.*?)^```", path.read_text()):
            assert str(path.relative_to(REPOSITORY)) in doctests
            assert not re.search(r"(?m)^\s*# ", sample), path


def test_each_message_of_the_troubleshooting_guide_is_in_the_source() -> None:
    files = [*REPOSITORY.glob("crates/*/src/**/*.rs"), *REPOSITORY.glob("crates/*/python/**/*.py")]
    texts = [
        path.read_text().partition("\nmod tests {")[0]
        for path in files
        if not {"conformance", "testbed", "tests", "tests.rs"}
        & {*path.relative_to(REPOSITORY).parts}
    ]
    lines = re.sub(r"\\\n\s*", "", "\n".join(texts)).splitlines()
    strings = "\n".join(it for it in lines if '"' in it and not re.match(r'\s*(//|# |""")', it))
    page = (REPOSITORY / "docs/guides/troubleshooting.md").read_text()
    messages = re.findall(r"`(.+?)`", "\n".join(re.findall(r"(?m)^### `.*", page)))
    patterns = {it: ".+".join(map(re.escape, it.strip("… ").split("…"))) for it in messages}
    assert messages
    assert [it for it in messages if not re.search(patterns[it], strings)] == []


@pytest.mark.parametrize("shown", ["1 7 3", "1 3", "1 2", "2 3", "1 2 3 4", "1 3 2"])
def test_a_wrong_missing_or_extra_line_fails(shown: str, tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match=r"Printed:\s+1\s+2\s+3"):
        _follow("\n".join(["```console", "$ seq 3", *shown.split(), "```"]), tmp_path)


@pytest.mark.parametrize("escape", ["os.setsid()", "os.fork() and exit()"])
def test_no_process_outlives_its_page(escape: str, tmp_path: Path) -> None:
    program = f"""import fcntl, os, signal
signal.signal(signal.SIGHUP, signal.SIG_IGN)
if os.fork() == 0:
    {escape}
    fcntl.flock(file := open("../held", "w"), fcntl.LOCK_EX)
    print("holding")
signal.pause()
"""
    session = "<!-- keeps running -->\n```console\n$ python hold.py\nholding\n```"
    _follow(f'```python title="hold.py"\n{program}```\n{session}', tmp_path)
    with (tmp_path / "held").open() as file:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)


def _follow(text: str, home: Path) -> None:
    folder = home / "demo"
    folder.mkdir()
    with ExitStack() as stack:
        urls = _start_databases(text, home, stack)
        variables = _variables(text, home, stack)
        mask = _masker(text, urls | {"/Users/me": str(home), "laptop": socket.gethostname()})
        real = urls | {f":{port}": f":{free_port()}" for port in remarks(text, "listens on ")}
        if "cargo" in remarks(text, "needs "):
            variables |= _prepare_cargo(folder)
            # A link would have a new path in each run, and Cargo would build the library again.
            real["../althing"] = str(REPOSITORY)
        if "a clone" in remarks(text, "needs "):
            for licence in REPOSITORY.glob("LICENSE-*"):
                shutil.copy(licence, folder)
            real |= dict.fromkeys(["cargo run --", "cargo run -q --"], "althing")
        terminals: dict[str, Terminal] = {}
        for step in steps(text):
            if isinstance(step, SavedFile):
                (folder / step.name).parent.mkdir(parents=True, exist_ok=True)
                (folder / step.name).write_text(_fill(step.text, real))
                continue
            if step.terminal not in terminals:
                terminal = Terminal(folder, variables, mask)
                terminals[step.terminal] = stack.enter_context(closing(terminal))
            typed = step.typed and _fill_process(_fill(step.typed, real), step, terminals)
            seconds = BUILD_TIMEOUT if typed and typed.startswith("cargo build") else TIMEOUT
            terminals[step.terminal].follow(replace(step, typed=typed), seconds)
        assert terminals


def _start_databases(page: str, folder: Path, stack: ExitStack) -> dict[str, str]:
    """Returns the URL of a new server for each URL that the page needs."""
    urls = {}
    for url in remarks(page, "needs "):
        if url.startswith("postgres:"):
            urls[url] = stack.enter_context(servers.postgres())
        elif url.startswith("redis:"):
            urls[url] = stack.enter_context(servers.redis(folder))
    return urls


def _variables(page: str, home: Path, stack: ExitStack) -> dict[str, str]:
    variables = {"HOME": str(home), "LANG": "C.UTF-8"}
    folders = [Path(servers.COMMAND).parent]
    for need in remarks(page, "needs "):
        if need == "a cluster":
            endpoints = stack.enter_context(servers.cluster(home)).removeprefix("etcd://")
            variables |= dict.fromkeys(["ALTHING_ENDPOINTS", "ETCDCTL_ENDPOINTS"], endpoints)
            variables["ALTHING"] = f"http://{endpoints.split(',')[0]}"
        elif need != "a clone":
            folders.append(servers.folder_of(need.partition(":")[0]))
    return variables | {"PATH": ":".join([*map(str, folders), os.defpath])}


def _prepare_cargo(project: Path) -> dict[str, str]:
    """Gives a project the workspace's versions, and returns the variables for a small build."""
    shutil.copy(REPOSITORY / "Cargo.lock", project)
    return {
        "CARGO_HOME": os.environ.get("CARGO_HOME", str(Path.home() / ".cargo")),
        "CARGO_INCREMENTAL": "0",
        "CARGO_NET_OFFLINE": "true",
        "CARGO_PROFILE_DEV_DEBUG": "false",
        "CARGO_TARGET_DIR": os.environ["ALTHING_MANUAL_TARGET"],
    }


def _fill_process(command: str, step: Exchange, terminals: dict[str, Terminal]) -> str:
    """Replaces the process ID of a `kill`, because the page's ID can be that of any process."""
    if not (kill := re.fullmatch(r"(kill (?:-\w+ )?)\d+", command)):
        return command
    [title] = step.remarks_after("kills ")
    return f"{kill[1]}{terminals[title].running_process()}"


def _fill(text: str, real: dict[str, str]) -> str:
    for written, value in real.items():
        text = text.replace(written, value)
    return text


def _masker(page: str, real: dict[str, str]) -> Callable[[str], str]:
    """`real` has what stands in this run for each name of the page."""
    varying = re.compile("|".join(remarks(page, "varies: ") + VARYING))

    def mask(line: str) -> str:
        for written, value in real.items():
            for user in (r"\1", ""):
                shown, printed = (re.sub(r"(?<=//)(\w+@)", user, it) for it in (written, value))
                line = re.sub(rf"(?<!\w){re.escape(printed)}(?!\w)", shown, line)
        return varying.sub("*", line)

    return mask
