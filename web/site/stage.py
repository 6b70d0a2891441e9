"""Lays out the manual for the site's generator, in the folder that the argument names.

The pages keep their places in the repository, so their links need no second form.
"""

import json
import os
import re
import shutil
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
INDEX = Path("docs/README.md")
MODULES = ["", ".tasks", ".outbox", ".gossip", ".compat", ".testing"]
MODULES += [".aio", ".aio.outbox", ".aio.gossip", ".aio.compat"]
"""The public modules of the Python package."""
LINK = re.compile(r"\[([^\]]*)\]\(([^)#:\s]+)(#[^)]*)?\)")
BLOCK = re.compile(r"(?ms)(^ *```.*?^ *```$)")
NUMBERED = re.compile(r"(?m)^\d\. .*\n(?:\n*   .*\n)+")
UNSEARCHED = "---\nsearch:\n  exclude: true\n---\n\n"

type Entry = tuple[str, str | list[Entry]]
"""A title, and its page or its entries."""


def main(folder: Path) -> None:
    """Writes `python` and the generator's settings, and fills `pages`, which has `commands.md`."""
    pages = folder / "pages"
    staged: set[Path] = set()
    _stage(Path("README.md"), pages, staged)
    for page in ROOT.glob("docs/**/*.md"):
        if page.relative_to(ROOT) not in staged:
            sys.exit(f"no page links to {page.relative_to(ROOT)}; add it to {INDEX}")
    shutil.copy(HERE / "site.css", pages)
    shutil.copytree(ROOT / "crates/python/python", folder / "python")
    home: list[Entry] = [("Althing", "README.md"), ("All pages", str(INDEX))]
    entries: list[Entry] = [("Home", home), *_parts()]
    entries += [("API", [("Commands", "commands.md"), *_api(pages)]), ("Lab", "lab/index.html")]
    settings = (HERE / "zensical.toml").read_text()
    settings = settings.replace("[project]\n", f"[project]\nnav = {_toml(entries)}\n")
    (folder / "zensical.toml").write_text(settings)


def _stage(path: Path, pages: Path, staged: set[Path]) -> None:
    """Copies a file, and all that it links to. A source file becomes a page."""
    if path in staged:
        return
    staged.add(path)
    source = ROOT / path
    copy = pages / _on_site(str(path))
    copy.parent.mkdir(parents=True, exist_ok=True)

    def follow(link: re.Match[str]) -> str:
        target = Path(os.path.normpath(path.parent / link[2]))
        if not (ROOT / target).is_file():
            sys.exit(f"{path} links to {target}, which is no file")
        _stage(target, pages, staged)
        return f"[{link[1]}]({_on_site(link[2])}{link[3] or ''})"

    if path.suffix == ".md":
        parts = BLOCK.split(NUMBERED.sub(_indent_item, source.read_text()))
        parts[::2] = [_from_github(LINK.sub(follow, prose)) for prose in parts[::2]]
        # Only rustdoc reads the `no_run` after a language.
        parts[1::2] = [re.sub(r"\A( *```\w+),\S+", r"\1", block) for block in parts[1::2]]
        copy.write_text("".join(parts))
    elif copy.suffix == ".md":
        language = path.suffix.removeprefix(".").replace("yml", "yaml") or "text"
        copy.write_text(f"{UNSEARCHED}# {path}\n\n````{language}\n{source.read_text()}````\n")
    else:
        shutil.copy(source, copy)


def _on_site(path: str) -> str:
    return path if path.endswith((".md", ".png", ".svg")) else f"{path}.md"


def _indent_item(item: re.Match[str]) -> str:
    """The generator ends a numbered list at a block that has only GitHub's three spaces."""
    return item[0].replace("\n   ", "\n    ")


def _from_github(prose: str) -> str:
    """Rewrites what the generator would read in another way than GitHub."""

    def in_row(row: re.Match[str]) -> str:
        # The generator would show the backslash that GitHub needs before a bar.
        return re.sub(r"`[^`]*`", lambda code: code[0].replace(r"\|", "|"), row[0])

    # The `:::` of GNU parallel would ask for the API of a Python object.
    prose = prose.replace("\n:::", " :::")
    return re.sub(r"(?m)^\|.*", in_row, prose)


def _parts() -> list[Entry]:
    """Each heading of the index is a part, and an item that starts in bold is a group."""
    parts: list[Entry] = []
    for section in (ROOT / INDEX).read_text().split("\n## ")[1:]:
        heading, *items = section.split("\n- ")
        entries: list[Entry] = []
        for item in items:
            found = LINK.findall(item)
            links: list[Entry] = [(it[0], os.path.normpath(INDEX.parent / it[1])) for it in found]
            group = re.match(r"\*\*(.*?):\*\*", item)
            entries += [(group[1], links)] if group else links
        parts.append((heading.strip(), entries))
    return parts


def _api(pages: Path) -> list[Entry]:
    """Writes a page for each Python module. `cargo xtask site` adds the pages of rustdoc."""
    (pages / "python").mkdir()
    modules: list[Entry] = []
    for name in (f"althing{module}" for module in MODULES):
        (pages / f"python/{name}.md").write_text(f"# {name}\n\n::: {name}\n")
        modules.append((name, f"python/{name}.md"))
    crates: list[Entry] = [(it, f"rust/{it}/index.html") for it in ["althing", "althing_ring"]]
    return [("Python", modules), ("Rust", crates)]


def _toml(value: str | list[Entry]) -> str:
    if isinstance(value, str):
        return json.dumps(value)
    return "[" + ", ".join(f"{{ {_toml(title)} = {_toml(it)} }}" for title, it in value) + "]"


if __name__ == "__main__":
    main(Path(sys.argv[1]))
