"""The names of published files, and the glob patterns that select them."""

import re
from fnmatch import fnmatchcase

from protocols.files import FILE_NAME_MAX
from protocols.jobspec import FILE_PATH


def name_fault(name: str) -> str:
    """Return why a text is not valid as a file's name or as a pattern, or "" if it is valid."""
    if len(name) > FILE_NAME_MAX:
        return f"it is longer than {FILE_NAME_MAX} characters"
    if re.search("[\ud800-\udfff]", name):
        return "it is not valid UTF-8"
    if not re.match(FILE_PATH, name):
        return (
            "it must be a relative path such as images/a.png, without an empty part, '.', '..', "
            "a backslash or a control character"
        )
    return ""


def matches(pattern: str, name: str) -> bool:
    """Return whether a glob pattern selects a file's name.

    `*`, `?` and `[a-z]` match within one part of a path, and the part `**` matches any number of
    parts. A pattern that matches a folder selects every file under it, and a name always selects
    itself. The time is polynomial for every pattern, so a pattern may come from a peer.
    """
    parts = name.split("/")
    consumed = [0]  # The possible numbers of parts that the pattern has matched so far.
    for wanted in pattern.split("/"):
        if wanted == "**":
            consumed = list(range(consumed[0], len(parts) + 1))
        else:
            consumed = [i + 1 for i in consumed if i < len(parts) and fnmatchcase(parts[i], wanted)]
        if not consumed:
            return pattern == name
    return True
