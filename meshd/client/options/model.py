"""The options that describe a served model, for its commands and for its table in a project."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, Literal

from meshd.base.options import Option
from meshd.base.units import parse_mebibytes
from meshd.client.options.completion import complete_node
from meshd.client.options.groups import keys_of
from meshd.client.options.place import EVERYWHERE, Heading, Speed
from meshd.client.options.program import GpuMemory, Gpus, OperatorName
from meshd.client.options.server import ServerOptions
from meshd.host.adapters.region_files import read_outline
from protocols.errors import InputError, blaming
from protocols.faults import keyed


def _read_memory(text: str) -> int:
    if (mebibytes := parse_mebibytes(text)) == 0:
        raise InputError("usage", keyed(t"<--memory> must be at least 1M"))
    return mebibytes


Over = Annotated[
    list[str] | None,
    Option(
        "--region",
        help="City, LAT,LON point, named region or GeoJSON file over which to keep the model "
        "loaded. Can be repeated. "
        "Default: everywhere, which means over each client.",
    ),
]
On = Annotated[
    list[str] | None,
    Option(
        "--on",
        help="Load the model only on this node, or on those that match a pattern with *. Can be "
        "repeated or comma-separated. Without --region, the nodes are in order of preference.",
        autocompletion=complete_node,
    ),
]
Labels = Annotated[
    list[str] | None,
    Option("--label", help="Use only nodes that have this label. Can be repeated."),
]
Accelerator = Annotated[
    str,
    Option(
        "--accelerator",
        help="Use only nodes that have this accelerator, such as cuda or cpu, and run the model on "
        "it. cuda and tensorrt imply --gpus 1. Default: the best accelerator of each node, but "
        "those two only with a GPU.",
    ),
]
Spread = Annotated[
    Literal["planes", "operators"] | None,
    Option(
        "--spread", help="Spread the replicas of each place over orbital planes or over operators."
    ),
]
Sunlit = Annotated[bool, Option("--sunlit", help="Use only nodes that are in sunlight.")]
OnlyInRegion = Annotated[
    bool,
    Option(
        "--only-in-region",
        help="Use only nodes that are over a --region, even if requests then have to wait. "
        "Default: the nearest node serves while no satellite is overhead.",
    ),
]
Radius = Annotated[
    float | None,
    Option(
        "--radius-km",
        help="Use only satellites within this distance of the place, in km. A smaller radius "
        "gives shorter round trips and more handovers. Default: any "
        "satellite in view of a city or point, and 1000 around an outline.",
    ),
]
Replicas = Annotated[
    int,
    Option("--replicas", min=1, max=16, help="Minimum number of replicas for each place."),
]
ReplicasMax = Annotated[
    int,
    Option(
        "--replicas-max",
        min=1,
        max=16,
        help="Maximum number of replicas for each place when scaling up under load.",
    ),
]
Quota = Annotated[
    float,
    Option(
        "--quota",
        min=0,
        help="Rate limit for each client daemon at each replica, in requests per second; 0 means "
        "no limit.",
    ),
]
Stages = Annotated[
    int | None,
    Option(
        "--split",
        min=1,
        help="Number of pipeline stages to split a language model into. Default: enough to keep "
        "each stage within 512 MB, or as close to that as the model allows.",
    ),
]
Bits = Annotated[
    Literal["4", "8", "32"] | None,
    Option(
        "--bits",
        help="Bits per weight of a language model: 4 or 8 to quantise it, 32 for full precision. "
        "Default: 8.",
    ),
]
Context = Annotated[
    int | None,
    Option(
        "--context",
        min=2,
        help="Context length of a language model (prompt plus response), in tokens. Default: "
        "2048, or the model's maximum if that is lower.",
    ),
]
Memory = Annotated[
    str | None,
    Option(
        "--memory",
        sets="limits.memory_mb",
        read=_read_memory,
        metavar="SIZE",
        help="Memory limit of each replica, such as 2G, or a number of MiB. Default: estimated "
        "from the size of the model, or of a server's files.",
    ),
]


@dataclass(frozen=True)
class ModelOptions:
    """The options that say how a model is packaged, and where it is served."""

    over: Over = None
    on: On = None
    radius_km: Radius = None
    speed_km_h: Speed = 0.0
    heading_deg: Heading = 0.0
    replicas: Replicas = 1
    replicas_max: ReplicasMax = 4
    quota: Quota = 0.0
    stages: Stages = None
    bits: Bits = None
    context_tokens: Context = None
    memory: Memory = None
    gpus: Gpus = None
    gpu_memory: GpuMemory = None
    label: Labels = None
    operator: OperatorName = ""
    accelerator: Accelerator = ""
    spread: Spread = None
    sunlit: Sunlit = False
    only_in_region: OnlyInRegion = False
    server: ServerOptions = ServerOptions()  # noqa: RUF009 (it is frozen)

    @property
    def limits(self) -> dict[str, int]:
        """The limits of a replica that are given, by their keys in a job."""
        return dict(keys_of(self).get("limits", {}))

    def request_keys(self, folder: Path, warn: Callable[[str], None]) -> dict[str, Any]:
        """Return the keys of a `ServeRequest` that say where and how often a model is loaded.

        Raises:
            InputError: If options conflict, or a GeoJSON file in `folder` cannot be read.
        """
        places = _fixed_places(self.over or [], self.speed_km_h)
        if self.limits.get("gpu_memory_mb") == 0:
            raise InputError("usage", keyed(t"<--gpu-memory> must be at least 1M"))
        nodes = (name.strip() for text in self.on or () for name in text.split(","))
        optional = {
            "labels": self.label,
            "operator": self.operator,
            "accelerator": self.accelerator,
            "spread": self.spread,
            "sunlit": self.sunlit,
            "only_in_region": self.only_in_region,
        }
        return {
            "on": list(filter(None, nodes)),
            "quota_hz": self.quota,
            "radius_km": self.radius_km,
            "speed_km_h": self.speed_km_h,
            "heading_deg": self.heading_deg,
            "replicas": self.replicas,
            "replicas_max": self.replicas_max,
            **_places_with_outlines(places, self.radius_km, folder, warn),
            **{key: value for key, value in optional.items() if value},
        }


def _fixed_places(over: list[str], speed_km_h: float) -> list[str]:
    """Return the places that `--region` names, which are none for "everywhere"."""
    places = [place for place in over if place.lower() != EVERYWHERE]
    if places and len(places) < len(over):
        raise InputError(
            "usage", keyed(t"<--region> everywhere cannot be combined with other places")
        )
    if speed_km_h and not places:
        raise InputError(
            "usage", keyed(t"<--speed-km-h> needs a starting point: add <--region> PLACE")
        )
    return places


def _places_with_outlines(
    places: list[str], radius_km: float | None, folder: Path, warn: Callable[[str], None]
) -> dict[str, Any]:
    """Return the keys of a request that name its places, after reading their GeoJSON files."""
    if radius_km is not None and not places:
        warn("--radius-km has no effect without a place: add --region PLACE")
    radius_km = 1_000.0 if radius_km is None else radius_km
    with blaming("--region"):
        read = [read_outline(place, radius_km, folder, warn) for place in places]
    outlines = {name: outline for name, outline in read if outline}
    if any(outline != outlines.get(name, "") for name, outline in read):
        raise InputError(
            "usage", keyed(t"two GeoJSON files of <--region> have the same name; rename one")
        )
    return {"over": [name for name, _ in read], **({"outlines": outlines} if outlines else {})}
