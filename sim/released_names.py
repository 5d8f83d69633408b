"""Compatibility aliases that keep Python experiments written for release 0.1.0 working.

They cover the names that the experiments bundled with that release import, and the attributes that
those experiments read from a `World`. The aliases are installed when a script is loaded.
"""

from __future__ import annotations

import sys
from functools import partial
from importlib import import_module
from operator import attrgetter
from types import ModuleType
from typing import Any

NAMES = {
    "meshd.ephemeris.sun": {"sun_direction": "meshd.sky.sun:sun_direction"},
    "meshd.scheduler.states": {
        "Phase": "meshd.jobs.states:Phase",
        "Status": "meshd.jobs.states:JobStatus",
    },
    "meshd.seam": {
        "BlobStored": "meshd.core:BlobStored",
        "ServiceWanted": "meshd.core:ServiceWanted",
    },
    "meshd.services.service": {"Service": "meshd.jobs.services:Service"},
    "meshd.spacecraft": {"cost": "meshd.power.run_cost:"},
    "meshd.spacecraft.solar": {"Solar": "meshd.power.solar_supply:SolarSupply"},
    "meshd.topology": {"ContactPlan": "meshd.contacts.plan:ContactPlan"},
    "meshd.topology.plan": {"ContactPlan": "meshd.contacts.plan:ContactPlan"},
    "protocols.jobspec": {
        "Placement": "protocols.jobspec:PlacementSpec",
        "Region": "protocols.jobspec:RegionSpec",
        "Stage": "protocols.jobspec:StageSpec",
    },
    "sim.chance": {"stream": "sim.engine.random_streams:random_stream"},
    "sim.driver": {"outputs_of": "sim.engine.modelled_shards:expected_outputs"},
    "sim.jobs": {
        "files_of": "sim.scenario.workload:job_files",
        "modelled_job": "sim.scenario.workload:modelled_job",
        "submit": "sim.world:submit_job",
    },
    "sim.script": {"ScriptMesh": "sim.experiment:ExperimentMesh"},
    "sim.swim": {"Swim": "sim.benchmarks.swim:SwimGroup"},
    "sim.tally": {"JobLog": "sim.outcomes.recorder:JobLog"},
}
"""The current location of each importable name of release 0.1.0, keyed by old module and name.

A location is `module:name`, or `module:` if the old name refers to a whole module.
"""

MEMBERS = {
    "sim.world:World": {
        "ask": "inject",
        "checkers": "checker",
        "harm": "injector",
        "physics": "options",
        "tally": "recorder",
    },
    "meshd.forwarding.neighbours:Neighbours": {"link_to": "ready_link"},
    "meshd.jobs.replicator:JobReplicator": {"guardians": "members_of"},
    "meshd.jobs.scheduler:Scheduler": {"guards": "replicator", "holder": "runner"},
    "meshd.jobs.shard_runner:HeldShard": {"stage": "state"},
    "meshd.routing.router:Router": {"delays_at": "peek_delays_from"},
}
"""The attributes renamed since release 0.1.0, as a mapping from old to new name for each class."""


def install() -> None:
    """Install the aliases for old module, function and attribute names. The call is idempotent."""
    for name, members in NAMES.items():
        module = sys.modules.setdefault(name, ModuleType(name, "Names of release 0.1.0."))
        vars(module)["__getattr__"] = partial(_member, name, members)
    for owner, renamed in MEMBERS.items():
        for old, new in renamed.items():
            setattr(_at(owner), old, _alias(new))


def _member(module: str, members: dict[str, str], name: str) -> Any:
    """Resolve an old name to its current object. This is a module-level `__getattr__` (PEP 562)."""
    if name not in members:
        raise AttributeError(f"module {module!r} has no attribute {name!r}")
    return _at(members[name])


def _at(place: str) -> Any:
    module, _, name = place.partition(":")
    return getattr(import_module(module), name) if name else import_module(module)


def _alias(name: str) -> property:
    return property(attrgetter(name), lambda owner, value: setattr(owner, name, value))
