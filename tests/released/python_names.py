"""The Python names that a release offers, as lines of its surface, and whether they still work.

A line is `python OWNER`, `python OWNER.member` or either with its arguments:

    python sim.world:submit_job(world, action)
    python meshd.client:Mesh.send(node, body, port=, *, wait=)
    python sky.in_sight(at, nearest=)

An owner is `module:name`, or a key of `HANDED`. An argument that ends in `=` is optional.
"""

import ast
import dataclasses
import dis
import enum
import inspect
import re
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name
from typing import Any

from tests.released.release_order import frozen_files

PREFIX = "python "
"""The start of the lines of a surface that this module writes and checks."""

PAGE = "python-names.md"
"""The page that lists the names. It offers none by itself."""

PACKAGES = ("meshd", "protocols", "sim")

EXPORTING = ("meshd.client", "protocols.errors", "sim.results", "sim.scenario.actions")
"""The modules that offer their `__all__`, or else their public classes, with all members."""

HANDED = {
    "executor": "meshd.client.executor:MeshExecutor",
    "executor_options": "meshd.client.executor_options:WorkerOptions",
    "worker": "meshd.client.executor:PoolWorker",
    "future": "meshd.client.executor_futures:MeshFuture",
    "answer": "meshd.client.inference:Answer",
    "frame_channel": "meshd.client.inference:FrameChannel",
    "mesh": "sim.experiment:ExperimentMesh",
    "packet": "sim.outcomes.outcome:PacketOutcome",
    "letter": "sim.outcomes.outcome:LetterOutcome",
    "job": "sim.outcomes.outcome:JobOutcome",
    "job_shard": "sim.outcomes.outcome:ShardOutcome",
    "job_event": "sim.outcomes.outcome:JobEvent",
    "shard_run": "sim.outcomes.outcome:ShardRun",
    "request": "sim.outcomes.outcome:RequestOutcome",
    "arrival": "sim.outcomes.outcome:Arrival",
    "node_state": "sim.outcomes.node_state:NodeState",
    "node_link": "sim.outcomes.node_state:ObservedLink",
    "run_result": "sim.outcomes.result:RunResult",
    "report": "sim.simulation:NotebookReport",
    "spawned": "sim:Spawned",
    "routed_packet": "meshd.routing.rule_packet:PacketView",
    "route": "meshd.queries.answer:RouteAnswer",
    "route_leg": "meshd.queries.answer:RouteLeg",
    "sky": "meshd.orbits.contacts.policies.own:SkyView",
    "routing_view": "meshd.routing.own_rule:RoutingView",
    "hop": "meshd.routing.rule_instance:HopReport",
    "contact": "meshd.orbits.contacts:Contact",
    "placement_view": "meshd.scheduler.placement.own_rule:PlacementView",
    "node": "meshd.scheduler.placement.own_rule:PlacementNode",
    "shard": "meshd.scheduler.placement.own_rule:PlacementShard",
    "placement_result": "meshd.scheduler.placement.own_rule:PlacementResult",
    "sim_clock": "sim.drivers.clocks:SimClock",
}
"""The objects that users' code is handed. Their members are offered, but not their classes."""

PLUMBING = (
    *("executor.newest", "executor.start", "future.number", "future.session"),
    "routing_view.sites_read",
)
"""The members of those objects that only our own code uses."""

NEW_MEMBERS: dict[str, tuple[str, ...]] = {}
"""The members that the next release adds to a class or module that an example merely imports.

Such an owner is internal, so it offers only these and the members that are frozen already. A row
looks like `"sim.world:World": ("run_for",)`, and may go once a release has frozen it.
"""

INSIDE = {
    "world": (
        *("injector.table", "medium.bytes_carried", "options.parameters"),
        *("recorder.jobs", "recorder.notes", "recorder.sent"),
    ),
    "world.host(name)": (
        *("blobs.put", "config.site", "config.work"),
        *("id", "index", "name", "node", "runs", "speed"),
    ),
    "world.node(name)": (
        *("config.node", "membership.gone", "membership.verdict"),
        *("neighbours.ready_link", "services.view"),
    ),
    "world.node(name).router": (
        *("delays_from", "directory.members", "directory.site", "peek_delays_from", "predict"),
    ),
    "world.node(name).scheduler": (
        *("replicator.members_of", "runner.supply", "runner.view", "sink.view"),
    ),
    "world.node(name).scheduler.coordinator.store.jobs[job]": ("split",),
    "world.job(job)": ("row.ended_at", "row.status", "row.submitted_at", "shards"),
}
"""What the latest release's experiments read inside a world, by the expression that leads there."""

_LINE = re.compile(rf"{PREFIX}((?:[\w.]+:)?\w*)(?:\.(\w+))?(?:\((.*)\))?")
_FENCED = re.compile(r"^```python\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_DOTTED = re.compile(rf"(-m )?(?<![\w./])((?:{'|'.join(PACKAGES)})(?:\.\w+)+)")


@cache
def python_names(root: Path) -> list[str]:
    """Return the sorted lines of the code that is imported, whose manual is below `root`."""
    pages = [*root.glob("*.md"), *(root / "docs").rglob("*.md")]
    texts = [page.read_text("utf-8") for page in pages if page.name != PAGE]
    folders = "sim/experiments", "sim/examples", "meshd/examples"
    scripts = [script for folder in folders for script in root.glob(f"{folder}/*.py")]
    sources = [script.read_text("utf-8") for script in scripts]
    sources += [block for text in texts for block in _FENCED.findall(text)]
    plugin = (root / "sim/pytest_plugin.py").read_text("utf-8")
    shown = "\n".join([*sources, *re.findall(r'""".*?"""', plugin, re.DOTALL)])
    called = set(re.findall(r"(\w+)\(", shown))

    fixtures = re.findall(r"@pytest.fixture\ndef ([a-z]\w*)", plugin)
    lines = [f"sim.pytest_plugin:{name}" for name in fixtures]
    for owner in _exported():
        lines += _describe(owner, None, is_called=True)
    for owner in HANDED:
        listed = _listed_members(owner) if owner == "sim_clock" else None
        lines += _describe(owner, listed, is_called=False)
    for owner in {*_imported(sources), *_named(texts)}:
        is_handed = any(find(owner) is find(each) for each in HANDED)
        is_called = owner.partition(":")[2] in called
        listed = _listed_members(owner)
        lines += [owner] if is_handed else _describe(owner, listed, is_called=is_called)
    return sorted({PREFIX + line for line in lines})


@cache
def frozen_names() -> list[str]:
    """Return the lines that the releases which still have a `surface.txt` have frozen."""
    text = "".join(path.read_text("utf-8") for path in frozen_files("surface.txt"))
    return list(dict.fromkeys(re.findall(rf"^{PREFIX}.*", text, re.MULTILINE)))


def parse_line(line: str) -> tuple[str, str | None, str | None]:
    """Return the owner, the member and the arguments of a line, with None for a missing part."""
    parts = _LINE.fullmatch(line)
    assert parts, line
    return parts[1], parts[2], parts[3]


def find(owner: str) -> Any:
    """Return the object that an owner stands for, as `from module import name` finds it."""
    module, _, name = HANDED.get(owner, owner).partition(":")
    return getattr(__import__(module, fromlist=[name]), name) if name else import_module(module)


def fault_of(line: str) -> str | None:
    """Return why code that relies on a line would fail today, or None if it would work."""
    owner, member, arguments = parse_line(line)
    try:
        found = find(owner)
    except ImportError, AttributeError:
        return "cannot be imported"
    if member and not hasattr(found, member) and member not in _members(found):
        return "is missing"
    if arguments is None:
        return None
    today = _arguments(found, member)
    if today is not None and accepts(today, arguments):
        return None
    return f"takes ({today})"


def accepts(today: str, earlier: str) -> bool:
    """Return whether every call with the earlier arguments means the same with those of today."""
    ordered, named, required, rest = _parse_arguments(today)
    was_ordered, was_named, was_required, was_rest = _parse_arguments(earlier)
    return (
        ordered[: len(was_ordered)] == was_ordered
        and ("**" in rest or was_named <= named)
        and required <= was_required
        and was_rest <= rest
    )


def _parse_arguments(text: str) -> tuple[list[str], set[str], set[str], set[str]]:
    """Return the positional names in order, all names, the required ones, and any `*` or `**`."""
    words = text.split(", ") if text else []
    end = next((at for at, word in enumerate(words) if word.startswith("*")), len(words))
    plain = [word for word in words if not word.startswith("*")]
    return (
        [word.rstrip("=") for word in words[:end]],
        {word.rstrip("=") for word in plain},
        {word for word in plain if not word.endswith("=")},
        {"*" * word.count("*") for word in words if word.startswith("*") and word != "*"},
    )


def _exported() -> Iterator[str]:
    yield "sim:PredictedSky"
    yield "sim:Simulation"
    for name in EXPORTING:
        module = import_module(name)
        classes = [
            key
            for key, value in vars(module).items()
            if inspect.isclass(value) and value.__module__ == name and not key.startswith("_")
        ]
        yield from (f"{name}:{key}" for key in getattr(module, "__all__", classes))


def _imported(sources: list[str]) -> Iterator[str]:
    for node in (node for source in sources for node in ast.walk(ast.parse(source))):
        match node:
            case ast.ImportFrom(module=str(module)) if module.partition(".")[0] in PACKAGES:
                yield from (f"{module}:{alias.name}" for alias in node.names)


def _named(texts: list[str]) -> Iterator[str]:
    """Yield what the prose names by its full path, and the modules that it runs with `-m`."""
    for is_run, dotted in {found for text in texts for found in _DOTTED.findall(text)}:
        try:
            found = resolve_name(dotted)
        except ImportError, AttributeError:  # a file, such as meshd.service
            continue
        if is_run:
            yield f"{dotted}:"
        elif not inspect.ismodule(found):
            yield ":".join(dotted.rsplit(".", 1))


def _listed_members(owner: str) -> set[str]:
    """Return the members of an owner that the latest release froze, and its `NEW_MEMBERS`."""
    start = f"{PREFIX}{owner}."
    frozen = (parse_line(line)[1] for line in frozen_names() if line.startswith(start))
    return {*frozen, *NEW_MEMBERS.get(owner, ())}


def _describe(owner: str, listed: set[str] | None, *, is_called: bool) -> Iterator[str]:
    """Yield the lines of an owner and of its members in `listed`, or of all if that is None.

    A class that is called also offers its constructor and its fields.
    """
    found = find(owner)
    fields = _fields(found) if is_called or isinstance(found, enum.EnumType) else ()
    yield _line(owner, _arguments(found, None) if is_called or inspect.isfunction(found) else None)
    if owner.endswith(":") or getattr(found, "__name__", "") in EXPORTING:
        return
    for member in _members(found):
        name = f"{owner}.{member}"
        if name not in PLUMBING and (listed is None or member in listed or member in fields):
            yield _line(name, _arguments(found, member))


def _line(name: str, arguments: str | None) -> str:
    return name if arguments is None else f"{name}({arguments})"


def _fields(found: Any) -> set[str]:
    """Return the fields of a record or the values of an enumeration, and none for anything else."""
    if isinstance(found, enum.EnumType):
        return set(found.__members__)
    if dataclasses.is_dataclass(found):
        return {field.name for field in dataclasses.fields(found)}
    listings = ("__struct_fields__", "_fields", "__optional_keys__")
    return {name for listing in listings for name in getattr(found, listing, ())}


def _members(found: Any) -> set[str]:
    """Return the public names that our code defines in a module, a class or its instances."""
    names = _fields(found)
    if inspect.ismodule(found):
        names |= {name for name, value in vars(found).items() if name.isupper() or _is_ours(value)}
    for kind in filter(_is_ours, getattr(found, "__mro__", ())):
        names |= set(vars(kind))
        if inspect.isfunction(init := vars(kind).get("__init__")):
            steps = dis.get_instructions(init)
            names |= {step.argval for step in steps if step.opname == "STORE_ATTR"}
    return {name for name in names if not name.startswith("_")}


def _is_ours(value: Any) -> bool:
    return str(getattr(value, "__module__", "")).partition(".")[0] in PACKAGES


def _arguments(found: Any, member: str | None) -> str | None:
    """Return the arguments of a function, a method or a constructor, or None for anything else."""
    function = getattr(found, member, None) if member else found
    if not callable(function) or not _is_ours(function) or isinstance(function, enum.EnumType):
        return None
    try:
        parameters = inspect.signature(function).parameters.values()
    except ValueError:  # an exception with the built-in constructor
        return None
    words: list[str] = []
    for each in parameters:
        stars = {each.VAR_POSITIONAL: "*", each.VAR_KEYWORD: "**"}.get(each.kind, "")
        if each.kind is each.KEYWORD_ONLY and not any(word.startswith("*") for word in words):
            words.append("*")
        if each.name != "self":
            words.append(stars + each.name + ("" if each.default is each.empty else "="))
    return ", ".join(words)
