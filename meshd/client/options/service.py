"""The options that describe a service."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

from meshd.base.options import Option
from meshd.base.units import parse_seconds
from meshd.client.options.place import EVERYWHERE, PLACE_HELP, Heading, Radius, Speed
from meshd.client.options.program import (
    PROGRAM_OPTION_OF_KEY,
    ContainerOptions,
    Exclusions,
    NodeOptions,
    ProgramOptions,
    Texts,
)
from meshd.host.adapters.region_files import read_outline
from protocols.bounds import WORK_S_MAX
from protocols.errors import InputError
from protocols.jobspec import Limits

SERVICE_OPTION_OF_KEY = PROGRAM_OPTION_OF_KEY | {
    "limits.wall_s": "--turn-timeout",
    "placement.region.speed_km_h": "--speed-km-h",
    "placement.region.heading_deg": "--heading-deg",
    "estimate_s": "--estimate-s",
    "kind": "--kind",
    "model": "--model",
}
"""The option of `meshd service run` that sets each key of a job file."""

RADIUS_KM = 1_000.0
"""Default radius of the region over which a service runs."""

Place = Annotated[
    str | None,
    Option("--region", help=f"{PLACE_HELP} Default: everywhere, which allows any node."),
]
Guardians = Annotated[
    int | None,
    Option(
        "--guardians",
        help="Number of nodes that replicate the state. With 3, 5 or 7, the service outlives this "
        "daemon, and any daemon can ask, show and stop it. Default: 3 where three nodes stay in "
        "contact, and otherwise 1.",
    ),
]
Kind = Annotated[
    str,
    Option(
        "--kind",
        help="Kind of program: command (a native program) or wasm (the WebAssembly module "
        "given with --model).",
    ),
]
Module = Annotated[
    Path | None, Option("--model", help="WebAssembly module to run with --kind wasm.")
]
Interval = Annotated[
    str,
    Option(
        "--interval",
        help="Interval between two runs (turns) of the program, such as 500ms or 1m. With "
        "`never`, it runs once at the start, and then only for requests.",
    ),
]
Estimate = Annotated[
    float,
    Option("--estimate-s", help="Expected duration of one run of the program, in seconds."),
]
TurnTimeout = Annotated[
    str,
    Option("--turn-timeout", help="Time after which a turn is killed, such as 10s."),
]
State = Annotated[
    Path | None,
    Option(
        "--state",
        metavar="FILE",
        help="File with the first state, as `meshd service state` saves it, or - for stdin. Its "
        "request ids are read from FILE.request-ids. Default: an empty state.",
    ),
]
Packages = Annotated[
    Texts,
    Option(
        "--with",
        help="Python requirement, or the path of a wheel, for a command that starts with `python`. "
        "Can be repeated.",
    ),
]


@dataclass(frozen=True)
class TurnOptions(NodeOptions):
    """The options for where a service's turns run, and for how long."""

    place: Place = None
    radius_km: Radius = RADIUS_KM
    speed_km_h: Speed = 0.0
    heading_deg: Heading = 0.0
    kind: Kind = "command"
    model: Module = None
    turn_timeout: TurnTimeout = f"{Limits().wall_s:g}s"
    estimate_s: Estimate = 1.0

    @property
    def region(self) -> str | None:
        """The place that the service follows, or None if it runs anywhere."""
        return None if self.place is None or self.place.lower() == EVERYWHERE else self.place

    def to_keys(self, folder: Path) -> dict[str, Any]:
        """Return the keys of a job file, with paths from `folder`, or raise an `InputError`."""
        if parse_seconds(self.turn_timeout) > WORK_S_MAX:
            raise InputError("usage", f"--turn-timeout is at most {WORK_S_MAX // 86_400} days")
        model = {} if self.model is None else {"model": str((folder / self.model).absolute())}
        placement = self.to_placement() | self._region_keys(folder)
        return {"kind": self.kind, "estimate_s": self.estimate_s, "placement": placement, **model}

    def _region_keys(self, folder: Path) -> dict[str, Any]:
        motion = {"speed_km_h": self.speed_km_h, "heading_deg": self.heading_deg}
        if self.region is None:
            if self.radius_km != RADIUS_KM or any(motion.values()):
                raise InputError("usage", "a radius, speed or heading needs a place for --region")
            return {}
        if not self.region:
            raise InputError("usage", "--region needs a place, such as London")
        from meshd.orbits.sky.regions import find_region

        place = str(folder / self.region) if (folder / self.region).is_file() else self.region
        # Checking the job would report these errors too, but not with their own codes.
        label, outline = read_outline(place, self.radius_km, warn=lambda _: None)
        find_region(label, self.radius_km, outline)
        return {"region": {"place": self.region, "radius_km": self.radius_km, **motion}}


@dataclass(frozen=True, kw_only=True)
class ServiceProgramOptions:
    """The options that describe the job of a service's turns, which an update replaces."""

    program: ProgramOptions
    exclude: Exclusions = None
    packages: Packages = None
    turn: TurnOptions
    container: ContainerOptions


@dataclass(frozen=True, kw_only=True)
class ServiceOptions:
    """The options of `meshd service run` that are also the keys of a service's table."""

    guardians: Guardians = None
    every: Interval = "10s"
    state: State = None
    job: ServiceProgramOptions
