"""The attributes of a `World` that Python experiments written for release 0.1.0 read.

The aliases are installed when a script is loaded. Old modules are in `meshd/base/old_names.txt`.
"""

from __future__ import annotations

from operator import attrgetter
from pkgutil import resolve_name

MEMBERS = {
    "sim.world:World": {
        "ask": "inject",
        "checkers": "checker",
        "harm": "injector",
        "physics": "options",
        "tally": "recorder",
    },
    "meshd.network.forwarding.neighbours:Neighbours": {"link_to": "ready_link"},
    "meshd.scheduler.jobs.guardian.replicator:JobReplicator": {"guardians": "members_of"},
    "meshd.scheduler.jobs.scheduler:Scheduler": {"guards": "replicator", "holder": "runner"},
    "meshd.scheduler.jobs.holder.shard_runner:HeldShard": {"stage": "state"},
    "meshd.routing.router:Router": {
        "delays_at": "peek_delays_from",
        **{name: f"directory.{name}" for name in ("members", "site", "node_at", "name_of")},
    },
}
"""The attributes renamed since release 0.1.0, as a mapping from old to new name for each class."""


def install() -> None:
    """Install the aliases for old attribute names. The call is idempotent."""
    for owner, renamed in MEMBERS.items():
        for old, new in renamed.items():
            setattr(resolve_name(owner), old, _alias(new))


def _alias(name: str) -> property:
    return property(attrgetter(name), lambda owner, value: setattr(owner, name, value))
