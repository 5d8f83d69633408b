"""Writes the table of roles and conditions into its design page, from `NodeCondition`."""

import re

from meshd.cluster.conditions import NodeCondition, Role
from protocols.features import OLDEST_PEER_RELEASE
from tests.docs.markdown_tables import ROOT, code, table

PAGE = ROOT / "docs/design/membership.md"

_MARK = "<!-- `make docs` writes this table from meshd/cluster/conditions.py. -->"


def render() -> str:
    """Return the page, with the table that follows the mark written again."""
    rows = ((code(each.name), _sentence(each), _barred_roles(each)) for each in NodeCondition)
    written = table(("condition", "what people are told", "roles that it bars"), rows)
    before, after = PAGE.read_text(encoding="utf-8").split(_MARK)
    rest = re.sub(r"\A\n+(?:\|.*\n)*\n*", "", after)
    return f"{before}{_MARK}\n\n{written}\n\n{rest}"


def _sentence(condition: NodeCondition) -> str:
    """Return the words for a condition. Only the pages on upgrades name a release."""
    return condition.sentence.replace(OLDEST_PEER_RELEASE, "the previous one")


def _barred_roles(condition: NodeCondition) -> str:
    return "; ".join(role for role in Role if role in condition.rule.bars) or "none"
