"""Writes the table of roles and conditions into its design page, from `NodeCondition`."""

import re
from collections.abc import Collection

from meshd.cluster.conditions import NodeCondition, Role
from protocols.features import OLDEST_PEER_RELEASE
from tests.docs.markdown_tables import ROOT, code, table

PAGE = ROOT / "docs/design/membership.md"

_MARK = "<!-- `make docs` writes this table from meshd/cluster/conditions.py. -->"


def render() -> str:
    """Return the page, with the table that follows the mark written again."""
    headings = ("condition", "what people are told", "roles that it bars", "roles that it declines")
    rows = (
        (code(each.name), _sentence(each), _listed(each.rule.bars), _listed(each.rule.declines))
        for each in NodeCondition
    )
    written = table(headings, rows)
    before, after = PAGE.read_text(encoding="utf-8").split(_MARK)
    rest = re.sub(r"\A\n+(?:\|.*\n)*\n*", "", after)
    return f"{before}{_MARK}\n\n{written}\n\n{rest}"


def _sentence(condition: NodeCondition) -> str:
    """Return the words for a condition. Only the pages on upgrades name a release."""
    return condition.sentence.replace(OLDEST_PEER_RELEASE, "the previous one")


def _listed(roles: Collection[Role]) -> str:
    return "; ".join(role for role in Role if role in roles) or "none"
