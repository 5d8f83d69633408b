"""Decodes a version of the sky, and limits it to the sites that its author may change."""

import re
from fnmatch import fnmatchcase
from functools import cache, partial

from meshd.base.names import fold
from meshd.core import HeldVersion
from meshd.core.trust.policy import TrustPolicy
from meshd.orbits.sky.changes import (
    MergedChange,
    NewElements,
    NewEphemeris,
    SkyChange,
    decode_changes,
)
from meshd.orbits.sky.elements import RejectedEntry
from meshd.orbits.sky.versions import SkyVersion
from protocols.errors import InputError


def may_change(operator: str, only_site: str, site: str, policy: TrustPolicy) -> bool:
    """Return whether an author has authority over a satellite or a station.

    Changes find their site by its folded name, so a name is refused if it is another spelling of
    one that another operator claims.

    Args:
        operator: The id of the author's operator, or "" in an open mesh.
        only_site: The only site that the author may change, or "" for all of its operator's.
    """
    if policy.open:
        return True
    operator = policy.keys.identity(operator)
    if only_site not in ("", site) or policy.owner_of(site) != operator:
        return False
    others = (each for each in policy.operators if not policy.is_same_operator(each.id, operator))
    patterns = (pattern for each in others for pattern in each.satellites)
    return not any(fnmatchcase(fold(site), _folded(pattern)) for pattern in patterns)


def _folded(pattern: str) -> str:
    """Return a glob pattern for the folded forms of the names that `pattern` matches."""

    def fold_text(text: re.Match[str]) -> str:
        if text[0].startswith("["):
            return text[0].lower()
        return fold(f"x{text[0]}x")[1:-1]  # the letters keep a hyphen next to a wildcard

    return re.sub(r"\[[^]]*]|[^*?[]+", fold_text, pattern)


def usable_version(
    held: HeldVersion, data: bytes, policy: TrustPolicy
) -> tuple[SkyVersion, tuple[RejectedEntry, ...]]:
    """Decode the blob of a version, and drop the changes that its author has no authority for.

    The blob comes from another node, so this never fails. A malformed one yields a version without
    changes, alike on all nodes.

    Returns:
        The version, and a refusal for each dropped change ("not-entitled") or for the whole blob
            ("bad-version").
    """
    listed = held.listed
    refusals: list[RejectedEntry] = []
    try:
        if len(data) != listed.size:
            raise InputError("bad-version", "a version of the sky has another size than is listed")
        changes = decode_changes(data)
    except InputError as error:
        changes = ()
        refusals.append(RejectedEntry(0, f"version {listed.number}", error.code, error.message))
    authority = partial(may_change, held.operator, held.only_site, policy=policy)
    is_own = cache(authority)
    allowed: list[SkyChange] = []
    for change in changes:
        plain = change.change if isinstance(change, MergedChange) else change
        is_orbit = isinstance(plain, NewElements | NewEphemeris)
        if is_own(change.site) and (is_orbit or not held.only_site):
            allowed.append(change)
        else:
            reason = f"the author may not make this change to {change.site}"
            refusals.append(RejectedEntry(0, change.site, "not-entitled", reason))
    order = listed.at, listed.issued_at, held.author, listed.number
    version = SkyVersion(*order, tuple(allowed), authority, is_own_orbit=bool(held.only_site))
    return version, tuple(refusals)
