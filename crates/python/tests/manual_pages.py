"""Reads a page of the manual as steps. `docs/internals/testing.md` has the conventions."""

import re
from dataclasses import dataclass, field

_BLOCK = re.compile(
    r'(?ms)^((?:<!-- [^\n]* -->\n+)*)```(\w*)(?: title="([^"]*)")?[^\n]*\n(.*?)^```$'
)
KEYS = ("^C", "^\\")
"""The keys that interrupt and that crash a command."""


@dataclass
class SavedFile:
    """A block whose title is the name of a file."""

    name: str
    text: str


@dataclass
class Exchange:
    """What the reader types into a terminal, and the lines that it shows next."""

    terminal: str
    typed: str | None
    """A command, one of `KEYS`, or `None` for more output of the running command."""
    remarks: list[str]
    output: list[str] = field(default_factory=list)
    ends: bool = True
    """Whether the prompt comes back after these lines."""

    def remarks_after(self, start: str) -> list[str]:
        """Returns the rest of each remark that begins with `start`."""
        return [it.removeprefix(start) for it in self.remarks if it.startswith(start)]


def remarks(text: str, start: str = "") -> list[str]:
    """Returns the rest of each comment that begins with `start`."""
    return re.findall(rf"(?m)^<!-- {start}(.*) -->$", text)


def steps(page: str) -> list[SavedFile | Exchange]:
    found: list[SavedFile | Exchange] = []
    latest: dict[str, Exchange] = {}
    for comments, language, title, text in _BLOCK.findall(page):
        if language != "console":
            found += [SavedFile(title, text)] if title else []
            continue
        for exchange in _exchanges(title or "Terminal 1", text, remarks(comments)):
            if exchange.typed in (None, *KEYS):
                latest[exchange.terminal].ends = False
            latest[exchange.terminal] = exchange
            found.append(exchange)
    return found


def _exchanges(terminal: str, text: str, remarks: list[str]) -> list[Exchange]:
    found: list[Exchange] = []
    for line in re.sub(r"(?<!\^)\\\n", "", text).splitlines():
        if line.startswith("$ ") or line in KEYS:
            found.append(Exchange(terminal, line.removeprefix("$ "), remarks))
        elif found:
            found[-1].output.append(line)
        else:
            found.append(Exchange(terminal, None, remarks, [line]))
    found[-1].ends = "keeps running" not in remarks
    return found
