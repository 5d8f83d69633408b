"""Writes the table at the end of the security reference, from the one that the tests check."""

from __future__ import annotations

from tests.daemon.access.access_table import ALLOWED, CALLERS
from tests.docs.markdown_tables import ROOT, code, table

MARK = "<!-- `make docs` writes the rest from tests/daemon/access/access_table.py. -->"


def render() -> str:
    text = (ROOT / "docs/reference/security.md").read_text(encoding="utf-8")
    names = [who.replace("-", " ") for who in CALLERS]
    legend = table(("caller", "what it shows"), zip(names, CALLERS.values(), strict=True))
    requests = sorted(ALLOWED, key=lambda request: request.split()[::-1])
    rows = ([code(each), *("yes" * (who in ALLOWED[each]) for who in CALLERS)] for each in requests)
    parts = (text[: text.index(MARK)] + MARK, legend, table(("request", *names), rows))
    return "\n\n".join(parts) + "\n"
