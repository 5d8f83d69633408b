"""Generates the limits page. Values are read from the code, so the page cannot go stale."""

from tests.docs import limits_mesh, limits_orbits, limits_work
from tests.docs.limit_row import Limit
from tests.docs.markdown_tables import code, constant, page, table, with_units

LIMITS: dict[str, tuple[Limit, ...]] = {
    "Packets and letters": limits_mesh.PACKETS,
    "Jobs": limits_work.JOBS,
    "Container images": limits_work.IMAGES,
    "Executors": limits_work.EXECUTORS,
    "Blobs": limits_mesh.BLOBS,
    "Links and gossip": limits_mesh.LINKS,
    "Requests": limits_mesh.REQUESTS,
    "Constellations and routes": limits_orbits.CONSTELLATIONS,
    "Served models": limits_work.MODELS,
    "Tunnels": limits_mesh.TUNNELS,
    "Studies": limits_orbits.STUDIES,
    "Operators": limits_mesh.OPERATORS,
}
"""The documented limits, grouped by section of the page."""

INTRODUCTION = """\
Every queue, table and message has a maximum size, so nothing grows without bound. A request that
would exceed a limit either waits or is rejected with an [error code](errors.md). The limits on this
page are fixed. The configurable ones (slots, disk space for blobs and the size of a recording) are
in [Configuration](config.md), and the limits on individual message fields are in
[Protocol messages](protocol-messages.md)."""
"""The opening text of the limits page."""


def render() -> str:
    """Return the limits page as Markdown."""
    sections = [
        part
        for title, limits in LIMITS.items()
        for part in (
            f"## {title}",
            table(
                ("limit", "value", "error code"),
                (
                    (limit.what, with_units(constant(limit.name), limit.unit), code(limit.refusal))
                    for limit in limits
                ),
            ),
        )
    ]
    return page(
        "Limits", "the constants named in `tests/docs/reference_limits.py`", INTRODUCTION, *sections
    )
