"""Writes the table at the end of the security reference, from the one that the tests check."""

from collections import defaultdict

from tests.daemon.access.access_table import ALLOWED, CALLERS
from tests.docs.markdown_tables import ROOT, code, table

MARK = "<!-- `make docs` writes the rest from tests/daemon/access/access_table.py. -->"


def render() -> str:
    text = (ROOT / "docs/reference/security.md").read_text(encoding="utf-8")
    names = [who.replace("-", " ") for who in CALLERS]
    legend = table(("caller", "what it shows"), zip(names, CALLERS.values(), strict=True))
    groups: dict[str, list[str]] = defaultdict(list)
    for request in sorted(ALLOWED, key=lambda request: request.split()[::-1]):
        allowed = [who.replace("-", " ") for who in CALLERS if who in ALLOWED[request]]
        groups[", ".join(allowed) or "only the control socket"].append(code(request))
    rows = ((callers, ", ".join(requests)) for callers, requests in sorted(groups.items()))
    parts = (text[: text.index(MARK)] + MARK, legend, table(("allowed callers", "requests"), rows))
    return "\n\n".join(parts) + "\n"
