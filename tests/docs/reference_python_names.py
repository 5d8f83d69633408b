"""Generates the page of offered Python names from the latest release and from today's code."""

from collections import defaultdict

from tests.docs.markdown_tables import ROOT, code, page, table
from tests.released.python_names import (
    INSIDE,
    frozen_names,
    parse_line,
    python_names,
)

INTRODUCTION = """\
A program may rely on the names on this page, with their arguments. They work in the next release
too, unless the [changelog](../changelog.md) has a step for one.

meshd offers what its client exports, the errors, the interfaces below, and whatever its manual, its
examples or its bundled experiments import.

**Any other name is internal, and may change, move or go without an alias.** That includes the other
contents of the modules below, the exports of other packages, and the classes and constants to which
the design pages and the protocol's tables point.

`help()` shows the arguments of a name."""
"""The opening text of the page."""

SECTIONS = {
    "The client": (
        "See the [guide](../guide/python.md) and the [reference](python.md).",
        ("meshd.client:",),
        {
            "executor": "the `MeshExecutor` that `Mesh.executor` returns",
            "executor_options": "the further keyword arguments of `Mesh.executor`",
            "worker": "a `PoolWorker` of `executor.workers`",
            "future": "what `executor.submit` returns, a `concurrent.futures.Future`",
            "answer": "what `Mesh.infer` yields",
            "frame_channel": "what `Mesh.frame_channel` returns",
        },
    ),
    "Errors": ("[Errors](errors.md) lists the values of `code`.", ("protocols.errors:",), {}),
    "Experiments": (
        "See [Experiments in Python](../simulation/scenarios.md#experiments-in-python). "
        "`mesh.do` takes the actions.",
        ("sim.scenario.actions:", "sim.world:World"),
        {
            "mesh": "the `ExperimentMesh` that `async def experiment` receives",
            "packet": "what `mesh.packet` returns",
            "letter": "what `mesh.letter` returns",
            "job": "what `mesh.job` returns",
            "job_shard": "an item of `job.shards`",
            "job_event": "an item of `job.steps`",
            "arrival": "the `Arrival` that `mesh.next_arrival` returns",
            "node_state": "the `NodeState` that `mesh.state` returns",
            "shard_run": "an item of `mesh.shard_runs()`",
            "request": "an item of `mesh.requests()`",
            "node_link": "an `ObservedLink` of a state's `links`",
        },
    ),
    "A mesh that Python steps": (
        "See [Step a mesh from Python](../simulation/notebooks.md).",
        ("sim:Simulation",),
        {
            "run_result": "what `Simulation.finish` returns",
            "report": "what `Simulation.report` returns",
            "spawned": "what `Simulation.spawn` returns",
        },
    ),
    "A sky without nodes": (
        "See [Positions and graphs in Python](../research/graphs.md).",
        ("sim:PredictedSky",),
        {"route": "what `PredictedSky.route` returns", "route_leg": "an item of a route's `legs`"},
    ),
    "Results": ("See [From run to paper](../research/paper.md).", ("sim.results:",), {}),
    "Your own rules": (
        "See [Your own algorithms](../research/own-algorithms.md).",
        (),
        {
            "sky": "the `sky` of a link policy",
            "routing_view": "the `view` of a routing rule",
            "hop": "the `hop` of a routing class",
            "routed_packet": "the `view.packet` of a routing rule",
            "contact": "what `view.contact` returns",
            "placement_view": "the `view` of a placement rule",
            "node": "an item of `view.nodes`",
            "shard": "the `shard` of a placement rule",
            "placement_result": "the `result` that a placement rule's `on_result` receives",
        },
    ),
    "The pytest plugin": (
        '`pytest_plugins = ["sim.pytest_plugin"]` offers meshes and simulated time to tests.',
        ("sim.pytest_plugin:",),
        {"sim_clock": "the fixture `sim_clock`"},
    ),
    "Shown by the manual, the examples and the experiments": (
        "Of a class or a module in this table, only the members that this page lists are offered.",
        ("",),
        {},
    ),
}
"""Each section's opening text, the beginnings of its names, and the objects that it hands over."""


def render() -> str:
    """Return the page as Markdown."""
    offers: dict[str, set[str]] = defaultdict(set)
    for owner, member, _ in map(parse_line, [*frozen_names(), *python_names(ROOT)]):
        offers[owner] |= {member} if member else set()

    def members(owner: str) -> str:
        return ", ".join(map(code, sorted(offers.pop(owner))))

    parts = [INTRODUCTION]
    for title, (opening, beginnings, handed) in SECTIONS.items():
        parts += [f"## {title}", opening]
        names = sorted(owner for owner in offers if ":" in owner and owner.startswith(beginnings))
        if rows := [(code(name.replace(":", ".").rstrip(".")), members(name)) for name in names]:
            parts.append(table(("name", "members"), rows))
        if rows := [(text, members(owner)) for owner, text in handed.items()]:
            parts.append(table(("object", "members"), rows))
    assert not offers, f"no section has {sorted(offers)}"
    inside = [(code(start), ", ".join(map(code, paths))) for start, paths in INSIDE.items()]
    parts += [
        "## Inside a world",
        "A synchronous experiment can inspect every node. What the bundled experiments read there "
        "stays, so that they keep running.",
        table(("object", "attributes"), inside),
    ]
    return page("Offered Python names", "`tests/released/python_names.py`", *parts)
