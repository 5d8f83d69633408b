"""The options that describe a service."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from meshd.base.options import Option
from meshd.base.units import parse_seconds
from meshd.client.options.place import EVERYWHERE, PLACE_HELP, Heading, Radius, Speed
from meshd.client.options.program import (
    ContainerOptions,
    Exclusions,
    NodeOptions,
    ProgramOptions,
    Texts,
)
from meshd.host.adapters.region_files import read_outline
from protocols.bounds import WORK_S_MAX
from protocols.errors import InputError
from protocols.faults import keyed
from protocols.jobspec import Limits

RADIUS_KM = 1_000.0
"""Default radius of the region over which a service runs."""


def _read_turn_timeout(text: str) -> float:
    if (seconds := parse_seconds(text)) > WORK_S_MAX:
        raise InputError("usage", keyed(t"<--turn-timeout> is at most {WORK_S_MAX // 86_400} days"))
    return seconds


Place = Annotated[
    str | None,
    Option(
        "--region",
        sets="placement.region.place",
        affects=("placement.region",),
        help=f"{PLACE_HELP} Default: everywhere, which allows any node.",
    ),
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
        sets="kind",
        help="Kind of program: command (a native program) or wasm (the WebAssembly module "
        "given with --model).",
    ),
]
Module = Annotated[
    Path | None,
    Option("--model", sets="model", read=str, help="WebAssembly module to run with --kind wasm."),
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
    Option(
        "--estimate-s",
        sets="estimate_s",
        help="Expected duration of one run of the program, in seconds.",
    ),
]
TurnTimeout = Annotated[
    str,
    Option(
        "--turn-timeout",
        sets="limits.wall_s",
        read=_read_turn_timeout,
        help="Time after which a turn is killed, such as 10s.",
    ),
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

    def check_region(self, folder: Path) -> None:
        """Raise an `InputError` if the place is unknown, or other options need one."""
        if self.region is None:
            if self.radius_km != RADIUS_KM or self.speed_km_h or self.heading_deg:
                raise InputError(
                    "usage", keyed(t"a radius, speed or heading needs a place for <--region>")
                )
            return
        if not self.region:
            raise InputError("usage", keyed(t"<--region> needs a place, such as London"))
        from meshd.orbits.sky.regions import find_region

        place = str(folder / self.region) if (folder / self.region).is_file() else self.region
        # Checking the job would report these errors too, but not with their own codes.
        label, outline = read_outline(place, self.radius_km, warn=lambda _: None)
        find_region(label, self.radius_km, outline)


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
