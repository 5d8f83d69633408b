"""The members, links, hardware and clock of a local mesh, from a topology or a scenario file."""

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any, Literal, TypeAlias

import msgspec
from msgspec import Meta

from meshd.base.intake.documents import DocumentError, ParsedDocument, parse_toml
from meshd.base.intake.key_faults import SYNONYMS, TYPO_LIKENESS, dotted
from meshd.base.mesh_tables import MODELLED_KEYS, Cable, Hardware, daemon_settings
from meshd.base.names import fold, matching_nodes, nearest, not_found
from meshd.base.units import parse_duration
from meshd.host.adapters.clock import format_epoch
from meshd.host.adapters.laboratory_folder import check_shape
from meshd.host.adapters.user_files import read_user_settings
from meshd.host.config import check_settings
from meshd.local.fleet import SIMULATED_LINK_KEYS, FleetNodeKeys, FleetTables, site_settings
from protocols.errors import InputError, MeshError
from protocols.faults import KeyFault
from protocols.types import Duration, Instant

LOCAL_NODES_MAX = 32
"""Maximum number of daemons in a local mesh. Each is a process that uses up to 100 MB."""

LOCAL_SPEED_MAX = 100
"""Maximum speed of a local mesh's clock, at which a pass in low orbit lasts a few real seconds."""

DEFAULT_COUNT = 3
"""Number of daemons in a new mesh for which no count is given."""

LINKS = 4
"""Number of earlier nodes that each node dials by default, so that five form a full mesh."""

TopologyName: TypeAlias = Literal["line", "ring", "star", "grid", "full"]
"""The topologies that `meshd local up --topology` offers."""

_NODE_KEYS = [key for key in Hardware.__struct_fields__ if key not in ("nodes", "labels")]
"""The keys of a scenario's `[node]` table on which a local mesh acts."""


class LocalClock(msgspec.Struct, frozen=True):
    """The mission clock that the daemons of a fleet share. It also runs while they are stopped."""

    epoch: Instant
    """The mission time at the real time `anchor`."""
    anchor: Instant = 0
    speed: float = 1.0

    def flags(self) -> dict[str, Any]:
        """Return the settings that give a daemon this clock. A daemon does not save them."""
        return {"epoch": format_epoch(self.epoch, self.anchor), "speed": self.speed}

    def view(self, real: Instant) -> dict[str, Any]:
        """Return the mission time at a real time, together with the daemons' settings."""
        from meshd.orbits.sky.timescale import format_time  # Only a fleet needs to load NumPy.

        now = self.epoch + round((real - self.anchor) * self.speed)
        return {"time": format_time(now), **self.flags()}


class LocalLayout(msgspec.Struct, frozen=True):
    """The daemons and links that a local mesh should have."""

    members: tuple[str, ...]
    cables: tuple[Cable, ...]
    settings: dict[str, dict[str, Any]] = {}
    """The daemon settings that a file gives to each member. It is empty without a file."""
    topology: TopologyName | None = None
    """The named topology, or None for the default one and for a file."""
    clock: LocalClock | None = None
    """The clock of a fleet with orbits. Any other mesh has none, and runs in real time."""

    @classmethod
    def from_topology(cls, count: int, topology: TopologyName | None = None) -> LocalLayout:
        """Return the nodes `node-1` to `node-COUNT`, linked without delay in a topology."""
        names = tuple(f"node-{number}" for number in range(1, count + 1))
        cables = tuple(
            Cable((names[later], names[earlier]), "0ms")
            for earlier in range(count)
            for later in range(earlier + 1, count)
            if _is_linked(topology, earlier, later, count)
        )
        return cls(names, cables, topology=topology)

    def resized(self, count: int | None, topology: TopologyName | None) -> LocalLayout:
        """Return the layout that `meshd local up` asks of a mesh that has this one so far."""
        if count is None and (self.settings or self.topology):
            return self.from_topology(len(self.members), topology) if topology else self
        count = count or max(len(self.members), DEFAULT_COUNT)
        return self.from_topology(count, topology or self.topology)

    def with_clock(
        self, running: LocalClock | None, speed: float | None, real: Instant
    ) -> LocalLayout:
        """Return the layout with a clock that continues `running`, or else starts at `real`.

        Raises:
            InputError: "usage" if a speed is out of range, or is given for a mesh without orbits.
        """
        if speed is not None and not 0 < speed <= LOCAL_SPEED_MAX:
            message = f"--speed must be above 0 and at most {LOCAL_SPEED_MAX}, not {speed:g}"
            raise InputError("usage", message)
        if self.clock is None:
            if speed is not None:
                message = "--speed needs a scenario file with a constellation or a catalog"
                raise InputError("usage", message)
            return self
        running = running or LocalClock(self.clock.epoch, real)
        clock = LocalClock(self.clock.epoch, running.anchor, speed or running.speed)
        return msgspec.structs.replace(self, clock=clock)

    def conflict_with(self, wanted: LocalLayout) -> str:
        """Return why this mesh cannot become another by adding nodes and cables, or ""."""
        if len(wanted.members) < len(self.members):
            return f"already has {len(self.members)} daemons"
        if wanted.members[: len(self.members)] != self.members:
            return f"has other members ({', '.join(self.members)})"
        for cable in self.cables:
            if cable not in wanted.cables:
                return f"has a link between {' and '.join(cable.between)} that would change"
        for name in self.members:
            if self.settings.get(name, {}) != wanted.settings.get(name, {}):
                return f"has other {'orbits or hardware' if self.clock else 'hardware'} at {name}"
        if self.clock and self.clock != wanted.clock:
            start = self.clock.view(self.clock.anchor)["time"]
            return f"has run from {start} at --speed {self.clock.speed:g}"
        return ""


def _is_linked(topology: TopologyName | None, earlier: int, later: int, count: int) -> bool:
    """Return whether a topology of `count` nodes links two of them, which are numbered from 0."""
    distance = later - earlier
    columns = math.ceil(math.sqrt(count))
    return {
        None: distance <= LINKS,
        "line": distance == 1,
        "ring": distance in (1, count - 1),
        "star": earlier == 0,
        "grid": distance == columns or (distance == 1 and later % columns > 0),
        "full": True,
    }[topology]


def shape_of(cable: Cable) -> tuple[Duration, float | None, float | None]:
    """Return a cable's delay, and its rates there and back. None is an unlimited rate."""
    rate_bps = cable.rate_bps or None
    return parse_duration(cable.light), rate_bps, cable.back_rate_bps or rate_bps


# --- files ----------------------------------------------------------------------------------------


class _Tables(msgspec.Struct, frozen=True):
    """The keys of a scenario on which a local mesh acts, apart from those of `FleetTables`."""

    members: Annotated[tuple[str, ...], Meta(min_length=1, max_length=LOCAL_NODES_MAX)]
    node: Hardware
    """The table `[node]`, as the hardware of all members."""
    cables: tuple[Cable, ...] = ()
    hardware: tuple[Hardware, ...] = ()


def read_layout(path: Path, warn: Callable[[str], None]) -> LocalLayout:
    """Read the nodes, links and hardware of a scenario file, and warn of each other key.

    Raises:
        InputError: "bad-scenario" with one line for each mistake.
    """
    try:
        document = _used_part(parse_toml(read_user_settings(path), str(path)), warn)
        sites: dict[str, dict[str, Any]] = {}
        clock = None
        if "members" not in document.data:
            sites, clock = _read_fleet(document, path.absolute().parent, warn)
            document = replace(document, data=document.data | {"members": list(sites)})
            document = _part_for(document, _Tables, Hardware)
        tables = document.convert(_Tables)
        for key in _modelled_keys(tables):
            message = f"a local mesh does not act on `{key}`, since only a simulation invents GPUs"
            warn(document.located(document.line(key), message))
        faults: list[KeyFault] = []
        _check_members(tables, faults)
        _check_cables(tables, faults)
        settings = _settings(tables, sites, faults)
        document.check(faults)
    except DocumentError as error:
        raise InputError("bad-scenario", str(error)) from None
    return LocalLayout(tables.members, tables.cables, settings, clock=clock)


def _modelled_keys(tables: _Tables) -> list[str]:
    """Return the paths of the keys of hardware that are set, and that only a simulation uses."""
    hardware = {f"hardware[{index}]": table for index, table in enumerate(tables.hardware)}
    named = {"node": tables.node, **hardware}.items()
    return [f"{at}.{key}" for at, table in named for key in MODELLED_KEYS if getattr(table, key)]


def _read_fleet(
    document: ParsedDocument, folder: Path, warn: Callable[[str], None]
) -> tuple[dict[str, dict[str, Any]], LocalClock]:
    """Return the settings of each site of a scenario with orbits, and its unstarted clock."""
    from meshd.orbits.sky.timescale import parse_time  # Only a fleet needs to load NumPy.

    fleet = _part_for(document, FleetTables, FleetNodeKeys).convert(FleetTables)
    faults: list[KeyFault] = []
    with _collect(faults, "epoch"):
        start = parse_time(fleet.epoch)
    document.check(faults)
    try:
        sites = site_settings(fleet, folder, start, warn)
    except MeshError as error:
        raise DocumentError(document.located(None, error.message)) from None
    if len(sites) > LOCAL_NODES_MAX:
        message = (
            f"the fleet has {len(sites):,} satellites and stations, but a local mesh runs at most "
            f"{LOCAL_NODES_MAX} daemons; choose fewer satellites with [subset]"
        )
        raise DocumentError(document.located(None, message))
    for path in (f"link.{key}" for key in fleet.link if key.endswith("_bps")):
        message = f"a local mesh plans with `{path}`, but does not slow its links to that rate"
        warn(document.located(document.line(path), message))
    return sites, LocalClock(start)


def _part_for(
    document: ParsedDocument, tables: type[msgspec.Struct], node: type[msgspec.Struct]
) -> ParsedDocument:
    """Return a fleet's document with only the keys of the record `tables`, and of its `node`.

    Two records share the file. The errors of one would otherwise call the other's keys unknown.
    """
    data = {key: value for key, value in document.data.items() if key in tables.__struct_fields__}
    if isinstance(table := data["node"], dict):
        data["node"] = {key: table[key] for key in table if key in node.__struct_fields__}
    return replace(document, data=data)


def _used_part(document: ParsedDocument, warn: Callable[[str], None]) -> ParsedDocument:
    """Return a document with only the keys that take effect, and warn of each other key."""
    misspelt: list[KeyFault] = []

    def keep(table: dict[str, Any], used: list[str], prefix: str) -> dict[str, Any]:
        for key in table:
            if key not in used:
                near = [each for each in SYNONYMS.get(key, ()) if each in used]
                near += nearest(key, used, 1, TYPO_LIKENESS)
                path = prefix + key
                message = f"a local mesh does not act on `{path}`"
                if near:
                    misspelt.append(KeyFault((path,), f"{message}; did you mean {near[0]}?"))
                else:
                    warn(document.located(document.line(path), message))
        return {key: value for key, value in table.items() if key in used}

    keys = list(_Tables.__struct_fields__)
    node_keys = list(_NODE_KEYS)
    if "members" not in document.data:
        keys.remove("cables")
        keys += FleetTables.__struct_fields__
        node_keys += FleetNodeKeys.__struct_fields__
    data = keep(document.data, keys, "")
    if isinstance(node := data.get("node", {}), dict):
        data["node"] = keep(node, node_keys, "node.") | {"nodes": "*"}
    if isinstance(link := data.get("link"), dict):
        data["link"] = keep(link, [key for key in link if key not in SIMULATED_LINK_KEYS], "link.")
    document.check(misspelt)
    if not ("members" in data or data.get("constellation") or data.get("catalog")):
        message = (
            'a local mesh needs the names of its nodes, such as members = ["a", "b"], '
            "or a constellation or a catalog"
        )
        raise DocumentError(document.located(None, message))
    return replace(document, data=data)


@contextmanager
def _collect(faults: list[KeyFault], *place: str | int) -> Iterator[None]:
    """Add an error of the block to `faults`, as a mistake at the key `place`."""
    try:
        yield
    except MeshError as error:
        faults += [KeyFault(place, f"{dotted(place)}: {x}") for x in error.message.splitlines()]


def _check_members(tables: _Tables, faults: list[KeyFault]) -> None:
    for index, name in enumerate(tables.members):
        with _collect(faults, "members", index):
            check_settings({"name": name})
            if not fold(name):
                raise InputError("bad-scenario", "a name needs a letter or a digit")
            if fold(name) in map(fold, tables.members[:index]):
                raise InputError("bad-scenario", f"two members are called {name!r}; rename one")


def _check_cables(tables: _Tables, faults: list[KeyFault]) -> None:
    for index, cable in enumerate(tables.cables):
        with _collect(faults, "cables", index, "between"):
            for name in cable.between:
                if name not in tables.members:
                    raise not_found("unknown-node", "member", name, tables.members)
            ends = set(cable.between)
            if len(ends) == 1:
                raise InputError("bad-scenario", "a cable must join two different members")
            if any(set(other.between) == ends for other in tables.cables[:index]):
                raise InputError("bad-scenario", "these members already have a cable; keep one")
        with _collect(faults, "cables", index):
            delay_ns, *rates_bps = shape_of(cable)
            for rate_bps in rates_bps:
                check_shape(delay_ns, rate_bps)


def _settings(
    tables: _Tables, sites: dict[str, dict[str, Any]], faults: list[KeyFault]
) -> dict[str, dict[str, Any]]:
    """Return each member's daemon settings. A later table overrides an earlier one.

    The settings of a fleet's `sites` come between `[node]` and `[[hardware]]`.
    """
    settings: dict[str, dict[str, Any]] = {name: {} for name in tables.members}
    hardware = {f"hardware[{index}]": table for index, table in enumerate(tables.hardware)}
    for where, table in {"node": tables.node, **hardware}.items():
        # A stored layout has lists in place of tuples, and must compare equal to this one.
        given = msgspec.json.decode(msgspec.json.encode(daemon_settings(table)))
        nodes = table.nodes
        with _collect(faults, where):
            check_settings(given)
        with _collect(faults, where, "nodes"):
            for name in matching_nodes(
                tables.members, [nodes] if isinstance(nodes, str) else nodes
            ):
                settings[name] |= given
        if table is tables.node:
            for name, site in sites.items():
                settings[name] |= site
    return settings
