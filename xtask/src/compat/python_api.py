"""Compares the package `althing` in two folders, the released one first.

`griffe check` would add a branch and a worktree to the contributor's repository.
"""

import sys
from collections.abc import Iterator

import griffe


def main() -> int:
    """Prints each break, and returns the exit code."""
    released, current = (
        griffe.load(
            "althing",
            search_paths=[folder],
            try_relative_path=False,
            allow_inspection=False,
            resolve_aliases=True,
        )
        for folder in sys.argv[1:]
    )
    breaks = [
        change.explain()
        for change in griffe.find_breaking_changes(released, current)
        if not is_internal(change)
    ]
    breaks += dangling_exports(current)
    for description in breaks:
        print("BROKEN:", description)
    return 1 if breaks else 0


def dangling_exports(module: griffe.Object | griffe.Alias) -> Iterator[str]:
    """Describes each export whose definition is gone, which griffe's comparison skips."""
    for member in module.members.values():
        if isinstance(member, griffe.Module):
            yield from dangling_exports(member)
        elif isinstance(member, griffe.Alias) and member.is_public:
            is_own = member.target_path.startswith("althing.")
            if is_own and not member.resolved:
                yield f"{member.path}: {member.target_path} is gone"


def is_internal(change: griffe.Breakage) -> bool:
    """Returns whether only a constructor's expression or a private or implicit base differs."""
    if change.kind is griffe.BreakageKind.CLASS_REMOVED_BASE:
        [base] = change.old_value
        is_implicit = base.canonical_path == "typing.Generic" and bool(change.obj.type_parameters)
        # The members that the class has inherited are compared by themselves.
        return is_implicit or str(base).startswith("_")

    is_value = change.kind is griffe.BreakageKind.ATTRIBUTE_CHANGED_VALUE
    return is_value and change.obj.labels == {"instance-attribute"}


if __name__ == "__main__":
    sys.exit(main())
