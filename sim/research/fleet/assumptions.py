"""Every input of the fleet report with its origin, and the TOML file that changes them."""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import date
from itertools import groupby
from typing import Any, Literal, TypeAlias

from meshd.base.intake.documents import (
    DocumentError,
    format_toml,
    parse_toml,
)
from meshd.base.names import did_you_mean
from meshd.base.units import rate_as_number, rate_key_unit
from meshd.orbits.sky import parse_time
from meshd.orbits.sky.places import point_of
from meshd.scheduler.power.spacecraft import SPACECRAFT
from protocols.errors import InputError, MeshError
from protocols.faults import KeyFault

Origin: TypeAlias = Literal["filed", "reported", "ours", "yours"]

ORIGINS: dict[Origin, str] = {
    "filed": "from SpaceX's filing or its later letter, both of which we know second hand",
    "reported": "from a paper or the press",
    "ours": "our estimate, where we found no source",
    "yours": "changed for this report",
}
"""The meaning of each origin that an assumption can have."""

ORIGIN_LABELS: dict[Origin, str] = {origin: origin for origin in ORIGINS} | {
    "filed": "filed by SpaceX"
}
"""The label of each origin in a report, where "filed" alone could mean another fleet's filing."""

VERDICT_KEYS = ("claims.fleet_gw", "claims.sunlit_share")
"""The keys that change only a verdict, and so have no effect on a fleet that gets none."""


@dataclass(frozen=True, slots=True)
class Assumption:
    """One input of the report. Its key in the TOML file ends in its unit."""

    key: str
    value: float | str
    origin: Origin
    meaning: str
    """A description that includes the source, if there is one."""
    bounds: tuple[float, float] = (0.0, 0.0)
    """The lowest and highest value of a number. If both are integers, the value must be one too."""


_AI1 = SPACECRAFT["ai1"]
"""The built-in model of SpaceX's first data centre satellite, which supplies the defaults."""

_ROWS: dict[str, tuple[tuple[str, float | str, Origin, tuple[float, float], str], ...]] = {
    "spacecraft": (
        ("mass_kg", 3_000, "filed", (0.1, 1e6), "Mass of a satellite"),
        ("area_m2", 800, "filed", (0.001, 1e6), "Area of a satellite that reflects sunlight"),
        ("compute_kw", _AI1.work_w / 1e3, "reported", (0.001, 1e5), "Computing load (SpaceX AI1)"),
        ("compute_high_kw", 175, "reported", (0.001, 1e5), "Highest load that is reported"),
        ("array_kw", _AI1.array_w / 1e3, "reported", (0.001, 1e6), "Solar array (SpaceX AI1)"),
        ("bus_kw", _AI1.bus_w / 1e3, "ours", (0.0, 1e5), "Load that is never switched off"),
    ),
    "battery": (
        ("capacity_kwh", _AI1.battery_wh / 1e3, "ours", (0.0, 1e6), "Capacity of the battery"),
        ("floor", _AI1.floor, "ours", (0.0, 0.99), "Share of the charge that is never used"),
        ("efficiency", _AI1.efficiency, "ours", (0.1, 1.0), "Efficiency in each direction"),
        ("wh_per_kg", 200, "ours", (1.0, 1e4), "Specific energy of a battery pack"),
    ),
    "radiator": (
        (
            "area_m2",
            _AI1.radiator_m2,
            "reported",
            (0.001, 1e6),
            "Emitting area: the 110 m² of SpaceX AI1, which we count on both sides",
        ),
        ("emissivity", _AI1.emissivity, "ours", (0.01, 1.0), "Emissivity of the radiator"),
        ("throttle_k", _AI1.warm_k, "ours", (200.0, 1e3), "Temperature at which throttling begins"),
        ("limit_k", _AI1.hot_k, "ours", (200.0, 1e3), "Temperature that is never exceeded"),
    ),
    "claims": (
        ("fleet_gw", 100, "filed", (0.0, 1e6), "Computing power that SpaceX claims"),
        ("kw_per_tonne", 100, "filed", (0.001, 1e4), "Power that SpaceX claims for a tonne"),
        ("sunlit_share", 0.99, "filed", (0.0, 1.0), "Sunlight that SpaceX claims for its rings"),
    ),
    "lifetime": (
        ("years", 5, "filed", (1, 30), "Years after which a satellite is retired"),
        ("failures_per_year", 0.02, "ours", (0.0, 5.0), "Failure rate of a whole satellite"),
        ("chip_failures_per_year", 0.03, "ours", (0.0, 5.0), "Failure rate of one chip"),
        ("array_loss_per_year", 0.015, "ours", (0.0, 5.0), "Rate at which the array degrades"),
        ("launch_kg", 100_000, "ours", (0.1, 1e7), "Payload of one launch"),
    ),
    "radiation": (
        (
            "rad_per_year",
            150,
            "reported",
            (0.0, 1e6),
            "Shielded dose in a dawn-dusk orbit at 650 km (Suncatcher, arXiv 2511.19468)",
        ),
        ("rad_per_silent_error", 17, "reported", (0.001, 1e9), "Dose per silent error of a chip"),
        ("rad_per_memory_error", 44, "reported", (0.001, 1e9), "Dose per uncorrectable error"),
        ("chip_kw", 1, "ours", (0.0001, 1e3), "Power of one chip with its share of the host"),
        ("shard_s", 3_600, "ours", (0.001, 1e7), "Run time of a shard on one chip"),
    ),
    "manoeuvres": (
        (
            "per_year",
            41,
            "reported",
            (0.0, 1e6),
            "Avoidance manoeuvres of one satellite: the middle of Starlink's 36 to 46",
        ),
        ("pause_s", 600, "ours", (0.0, 1e6), "Time for which a manoeuvre stops the computers"),
    ),
    "sky": (
        ("place", "Cairo", "ours", (0, 0), "The observer's city, or LAT,LON in degrees"),
        ("date", "2026-12-21", "ours", (0, 0), "Local date on which the night begins"),
        ("albedo", 0.2, "reported", (0.0001, 1.0), "Albedo without darkening (arXiv 2608.02757)"),
        ("sun_magnitude", -26.77, "reported", (-28.0, -25.0), "The Sun (arXiv 2608.02757)"),
        ("extinction", 0.15, "reported", (0.0, 2.0), "Magnitudes per airmass (arXiv 2608.02757)"),
        ("limiting_magnitude", 6, "ours", (0.0, 8.0), "Faintest star that the eye can see"),
    ),
    "transfer": (
        ("from", "Houston", "ours", (0, 0), "City or LAT,LON that has the petabyte"),
        ("to", "Singapore", "ours", (0, 0), "City or LAT,LON that receives it"),
        ("laser_gbps", 100, "reported", (0.001, 1e6), "Rate of a laser link, as on Starlink"),
        ("ground_gbps", 10, "ours", (0.001, 1e6), "Rate of a link between ground and satellite"),
        ("paths", 16, "ours", (1, 16), "Number of paths that may be used at once"),
        ("within_h", 24, "ours", (0.0, 1e6), "Hours with which the time is compared"),
    ),
}
"""The assumptions of each TOML table, as name, default, origin, bounds and meaning."""

DEFAULTS = {
    f"{table}.{name}": Assumption(f"{table}.{name}", value, origin, meaning, bounds)
    for table, rows in _ROWS.items()
    for name, value, origin, bounds, meaning in rows
}
"""The default assumptions, by key."""

_DATE = re.compile(r"\d{4}-\d\d-\d\d", re.ASCII)
"""Pattern of a date without a time of day."""

YEARS = range(2_000, 2_051)
"""The years for which the night sky can be computed, within which the Sun's position is checked."""


@dataclass(frozen=True, slots=True)
class AssumptionReader:
    """Gives a computation the values of assumptions, and records which of them it has read."""

    assumptions: Mapping[str, Assumption]
    keys_read: set[str] = field(default_factory=set)

    def __getitem__(self, key: str) -> float:
        self.keys_read.add(key)
        return float(self.assumptions[key].value)

    def text(self, key: str) -> str:
        self.keys_read.add(key)
        return str(self.assumptions[key].value)

    def is_changed(self, key: str) -> bool:
        return self.assumptions[key].origin == "yours"

    def whose(self, key: str) -> str:
        """Return "our" or "the user's", to name the author of a value that has no source."""
        return "the user's" if self.is_changed(key) else "our"

    def used(self) -> list[Assumption]:
        """Return the assumptions that have been read, in the order of the TOML file."""
        return [each for key, each in self.assumptions.items() if key in self.keys_read]


def parse_assumptions(text: str, file: str) -> dict[str, Assumption]:
    """Return the default assumptions with the changes of a TOML file.

    Raises:
        InputError: "bad-assumptions" for invalid TOML, an unknown key or an invalid value.
    """
    try:
        document = parse_toml(text, file, is_terse=True)
        document.check(_faults(document.data))
    except DocumentError as error:
        raise InputError("bad-assumptions", str(error)) from None
    return DEFAULTS | {key: _changed(key, value) for key, value in _entries(document.data)}


def _faults(data: dict[str, Any]) -> Iterator[KeyFault]:
    given: dict[str, Any] = {}
    for key, value in _entries(data):
        if key in given:  # TOML tells the quoted key "sky.date" from date in [sky].
            yield KeyFault((key,), f"{key} is set twice")
        elif fault := _fault(key, value):
            yield KeyFault((key,), fault)
        given[key] = value
    keys = ("radiator.throttle_k", "radiator.limit_k")
    throttle_k, limit_k = (given.get(key, DEFAULTS[key].value) for key in keys)
    if not any(map(_fault, keys, (throttle_k, limit_k))) and throttle_k >= limit_k:
        yield KeyFault((next(key for key in keys if key in given),), " must be below ".join(keys))


def _entries(data: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    for table, values in data.items():
        if isinstance(values, dict) and (values or table in _ROWS):
            for name, value in values.items():
                yield f"{table}.{name}", _normalised(name, value)
        else:
            yield table, _normalised(table, values)


def _normalised(key: str, value: Any) -> Any:
    """Return a TOML date as text, a rate such as "2Mb/s" as a number, or else the value itself."""
    return value.isoformat() if type(value) is date else rate_as_number(value, rate_key_unit(key))


def with_value(
    assumptions: Mapping[str, Assumption], key: str, value: Any, where: str
) -> dict[str, Assumption]:
    """Return the assumptions with one value changed, which is then marked as "yours".

    Args:
        where: The option that an error message names.

    Raises:
        InputError: "bad-assumptions" for an unknown key or an invalid value.
    """
    if fault := _fault(key, value):
        raise InputError("bad-assumptions", f"{where}: {fault}")
    return {**assumptions, key: _changed(key, value)}


def _changed(key: str, value: Any) -> Assumption:
    default = DEFAULTS[key]
    return default if value == default.value else replace(default, value=value, origin="yours")


def _fault(key: str, value: Any) -> str:
    """Return the message for an unknown key or an invalid value, or "" if both are valid."""
    if key not in DEFAULTS:
        name = key.rpartition(".")[2]
        homes = " or ".join(f"[{table}]" for table in _ROWS if f"{table}.{name}" in DEFAULTS)
        hint = f"; it belongs in {homes}" if homes else did_you_mean(key, DEFAULTS)
        return f"unknown key {key!r}{hint}; --show-assumptions lists all keys"
    problem = _problem_with(DEFAULTS[key], value)
    return problem and f"{key} {problem}"


def _problem_with(default: Assumption, value: Any) -> str:
    """Return what is wrong with a new value for an assumption, or "" if it is valid."""
    low, high = default.bounds
    if not isinstance(default.value, str):
        is_whole = isinstance(low, int) and isinstance(high, int)
        if type(value) in (int, float) and low <= value <= high and not (is_whole and value % 1):
            return ""
        kind = "whole number" if is_whole else "number"
        return f"must be a {kind} from {low:,.12g} to {high:,.12g}, not {value!r}"
    if default.key == "sky.date":
        with suppress(InputError):
            if _DATE.fullmatch(str(value)) and parse_time(value) and int(value[:4]) in YEARS:
                return ""
        return f"must be a date from {YEARS[0]} to {YEARS[-1]} such as 2026-12-21, not {value!r}"
    if not isinstance(value, str):
        return f'must be a city or "LAT,LON" in quotes, not {value!r}'
    try:
        point_of(value)
    except MeshError as error:
        return f"is not a place: {error.message}"
    return ""


def assumptions_toml(assumptions: Mapping[str, Assumption]) -> str:
    """Write the assumptions as a TOML file that `parse_assumptions` reads, with their origins."""
    title = "Assumptions for `meshsim fleet --assumptions FILE`. Any key may be left out."
    text = format_toml({}, [title, *(f"{name}: {meaning}" for name, meaning in ORIGINS.items())])
    for table, group in groupby(assumptions.values(), lambda each: each.key.partition(".")[0]):
        text += "\n" + format_toml({table: {}})
        for each in group:
            comment = f"{each.meaning} [{each.origin}]"
            text += format_toml({each.key.partition(".")[2]: each.value}, [comment])
    return text
