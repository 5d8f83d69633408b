"""Describes in words how two sets of named things differ."""

from collections.abc import Iterator, Mapping


def named_changes(kind: str, old: Mapping[str, object], new: Mapping[str, object]) -> Iterator[str]:
    """Yield a phrase such as "file a.py changed" for each name, and none of the values."""
    for name in {**old, **new}:
        if old.get(name) != new.get(name):
            verb = "removed" if name not in new else "changed" if name in old else "added"
            yield f"{kind}{name} {verb}"
