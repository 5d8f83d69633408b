"""Link policies: the rules for which satellites and ground stations may link, and when.

`policy_for` returns the default policy for a constellation, and `policy_with` overrides some of its
settings. Neighbouring nodes must use the same policy, which they check by comparing
`LinkPolicy.code`.
"""

import hashlib
import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, fields, replace
from typing import Any, Literal, TypeAlias, get_args, get_type_hints

import msgspec

from meshd.base.intake.functions import UserFunction, is_function_name
from meshd.base.names import did_you_mean
from meshd.base.units import parse_duration, rate_as_number, rate_key_unit
from meshd.orbits.contacts.intervals import REACQUISITION_NS
from meshd.orbits.sky.rules import SKY_RULES
from meshd.orbits.sky.sky import Sky
from protocols.errors import InputError
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Duration

Lasers: TypeAlias = Literal["plus-grid", "fitted", "nearest", "listed", "lattice", "none"]
Ground: TypeAlias = Literal["all", "highest", "longest", "fair", "relays"]

BUILT_IN_ROUTING = "delay"
"""The name by which users select the built-in routing rule, which minimises arrival time."""

STEP_MIN_NS = 100 * MILLISECOND
"""Minimum interval between calls of a user-defined link function (`LinkPolicy.step_ns`)."""

STEP_MAX_NS = 24 * HOUR
"""Maximum interval between calls of a user-defined link function (`LinkPolicy.step_ns`)."""

TICK_MAX_NS = 48 * HOUR
"""Maximum `LinkPolicy.tick_ns` from rules 5 on, whose plans hold the orbits of whole ticks."""

STAY_NS = 30 * MINUTE
"""Period for which `fitted` first tries to pair free terminals, before it pairs them per tick."""

FITTED_MAX = 120_000
"""Maximum number of satellites for which a multi-shell constellation defaults to `fitted`.

That policy links the shells to each other, which takes half a minute to compute at this size.
"""

LATTICE_SLOTS_MIN = 3
"""Minimum number of satellites in each orbital plane under the policy `lattice`."""

LATTICE_ACQUISITION_MAX_NS = 30 * SECOND
"""Maximum acquisition time under `lattice`, which takes motion during it as a straight line."""

TERRESTRIAL_STATIONS_MAX = 128
"""Maximum number of stations that terrestrial links may join. Each keeps a link to every other."""

_NOT_IN_LATTICE = (
    "terminals",
    "cross_plane_latitude_max_deg",
    "isl_range_min_km",
    "isl_full_rate_km",
    "sun_exclusion_deg",
    "age_margin",
    "ground_range_max_km",
    "antennas",
    "tick_ns",
    "routing",
    "terrestrial_rate_bps",
)
"""The settings that `lattice` does not model, and that must therefore keep their defaults."""


@dataclass(frozen=True, slots=True)
class LinkPolicy:
    """The rules for laser links between satellites and for radio links to ground stations.

    `isl` (inter-satellite links) names the method that selects pairs of satellites:

    - `plus-grid` links each satellite to its two neighbours in its orbital plane and to one
      satellite in each adjacent plane.
    - `fitted` selects long-lived pairs among the satellites of a real catalogue.
    - `nearest` selects the nearest pairs afresh at every multiple of `tick_ns`.
    - `listed` uses the pairs that were loaded with the constellation.
    - `lattice` computes the pairs of Walker shells by arithmetic, and needs no contact plan. See
      `meshd/orbits/lattice`.
    - `none` selects no pairs, for satellites without lasers.
    - `own` uses the pairs that the user's function `links` returns at every multiple of `step_ns`.

    A selected pair has a contact only while it also meets the geometric limits in the other fields.
    A limit of None is disabled.
    """

    isl: Lasers | Literal["own"] = "plus-grid"
    terminals: int = 4
    """Number of laser terminals per satellite, which limits `fitted`, `nearest` and `own`."""
    min_elevation_deg: float = 25.0
    """Minimum elevation of a satellite above a station's horizon for a ground link."""
    grazing_altitude_km: float = 80.0
    """Minimum clearance between a laser beam and the Earth's surface.

    Below 80 km, refraction bends the beam and absorption dims it. Hypatia and Celestial use the
    same value.
    """
    cross_plane_latitude_max_deg: float | None = None
    """Latitude beyond which lasers between orbital planes are off, if either end exceeds it."""
    isl_range_max_km: float | None = None
    """Maximum length of a laser link."""
    isl_range_min_km: float = 50.0
    """Minimum distance at which `fitted` and `nearest` select two satellites as a pair.

    Closer satellites pass each other faster than a terminal can turn.
    """
    slew_max_deg_s: float | None = None
    """Maximum turn rate of a laser's line of sight, in inertial space (not the body frame)."""
    sun_exclusion_deg: float | None = None
    """Minimum angle between a laser beam and the Sun."""
    acquisition_ns: Duration = 0
    """Time that two laser terminals need to lock on before their link carries data."""
    age_margin: bool = False
    """Whether contacts are shortened at both ends as the orbital elements get older."""
    isl_rate_bps: float = 100e9
    ground: Ground = "all"
    """The method by which a ground station selects satellites.

    `all` links to every satellite in view. Three methods give each antenna one satellite per 15 s
    slot: the `highest` ones, those that stay in view `longest`, or each in turn for a `fair` share
    of the time. Under `lattice`, `all` means the access shells, and `relays` only the relay shells.
    """
    ground_range_max_km: float | None = None
    """Maximum length of a ground link.

    If set, it is the only limit: elevation is ignored, and a link may even pass through the Earth.
    """
    antennas: int = 1
    """Maximum number of simultaneous links per ground station, unless `ground` is `all`."""
    ground_rate_bps: float = 10e9
    """Rate of a ground link in each direction that has no rate of its own."""
    tick_ns: Duration = 5 * MINUTE
    """Interval at which short-lived laser pairs are reselected by `nearest` and `fitted`."""
    rules: int = SKY_RULES
    """Version of the rules that turn input files into links. See `meshd/orbits/sky/rules.py`."""
    links: UserFunction | None = None
    """The user's function that selects laser pairs if `isl` is `own`, and None otherwise."""
    step_ns: Duration = 15 * SECOND
    """Interval between calls of the user's `links` function."""
    routing: UserFunction | None = None
    """The user's routing function, or None for the built-in routing.

    It is part of the link policy because all nodes must agree on it, just as they do on the links.
    """
    isl_full_rate_km: float | None = None
    """Distance beyond which a laser's rate falls below `isl_rate_bps`. See `laser_rates.py`."""
    uplink_rate_bps: float | None = None
    """Rate from a station to a satellite, or None for `ground_rate_bps`."""
    downlink_rate_bps: float | None = None
    """Rate from a satellite to a station, or None for `ground_rate_bps`."""
    terrestrial_rate_bps: float | None = None
    """Rate of the fibre between any two stations, or None for no fibre. See `terrestrial.py`."""

    @property
    def up_bps(self) -> float:
        """The rate in effect from a station to a satellite."""
        return self.uplink_rate_bps or self.ground_rate_bps

    @property
    def down_bps(self) -> float:
        """The rate in effect from a satellite to a station."""
        return self.downlink_rate_bps or self.ground_rate_bps

    @property
    def keeps_passes(self) -> bool:
        """Whether an age margin applies, but leaves the middle of each ground pass."""
        return self.age_margin and self.rules >= 4

    @property
    def has_uneven_tick(self) -> bool:
        """Whether pairs are selected in ticks that do not divide `STAY_NS`."""
        return self.isl in ("fitted", "nearest") and STAY_NS % self.tick_ns != 0

    @property
    def differs_in_rules_5(self) -> bool:
        """Whether these settings can give other links from version 5 of the rules on."""
        reacquires = self.isl not in ("lattice", "none") and self.acquisition_ns > REACQUISITION_NS
        return reacquires or self.has_uneven_tick

    @property
    def uses_rules_5(self) -> bool:
        """Whether version 5 of the rules applies, and can make a difference to the links."""
        return self.rules >= 5 and self.differs_in_rules_5

    @property
    def name(self) -> str:
        """The name of the method that selects laser pairs, as users write it."""
        return str(self.links or self.isl)

    @property
    def code(self) -> str:
        """A short fingerprint of the policy, which neighbours compare in their handshake.

        Two codes are equal exactly when the policies are. For compatibility, a setting added after
        release 0.1.0 is included only if it affects the links.
        """
        values = {field.name: getattr(self, field.name) for field in fields(self)}
        values["rules"] = min(self.rules, 4)
        if self.uses_rules_5:
            values["rules"] = 5
        elif self.keeps_passes:
            values["rules"] = 4  # version 4 changed the age margin under every `isl`
        elif self.rules == 1 or self.isl in ("plus-grid", "listed", "lattice", "none"):
            del values["rules"]
        elif self.isl == "own" or (self.isl == "fitted" and self.rules == 3):
            values["rules"] = 2  # version 3 changed only `nearest`, and version 4 `fitted` too
        values["ground_rate_bps"] = self.down_bps
        values["uplink_rate_bps"] = None if self.up_bps == self.down_bps else self.up_bps
        del values["downlink_rate_bps"]
        for name in ("isl_full_rate_km", "uplink_rate_bps", "terrestrial_rate_bps"):
            if values[name] is None:
                del values[name]
        if self.links is None:
            del values["step_ns"]
        own = {name: values.pop(name) for name in ("links", "routing")}
        digests = "".join(f";{name}={each.digest}" for name, each in own.items() if each)
        rules = ";".join(f"{name}={value!r}" for name, value in values.items())
        return f"{self.isl};{hashlib.sha256(rules.encode()).hexdigest()[:32]}{digests}"


def function_digests(code: str) -> dict[str, str]:
    """Extract the digests of the user's functions from a policy fingerprint (`LinkPolicy.code`).

    The result has the keys "links" and "routing" if the policy uses those functions.
    """
    return {name: digest for name, _, digest in (p.partition("=") for p in code.split(";")[2:])}


def policy_for(sky: Sky) -> LinkPolicy:
    """Return the default link policy for a constellation.

    Walker shells with more than `FITTED_MAX` satellites get `lattice` if they suit it. Every other
    constellation gets a policy that makes a contact plan.
    """
    if sky.n_satellites > FITTED_MAX and _unfit_for_lattice(sky) is None:
        return _lattice_policy(sky)
    return _by_rules_of(sky, _planned_policy(sky))


def _by_rules_of(sky: Sky, policy: LinkPolicy) -> LinkPolicy:
    """Keep a preset on version 3 of the rules, unless version 5 changes its links.

    Version 4 concerns only catalogues. The policy then has the same code as in release 0.4.0, and
    its daemons need no switchover.
    """
    is_same = policy.rules >= 4 and not (sky.has_own_satellites or policy.uses_rules_5)
    return replace(policy, rules=3) if is_same else policy


def _lattice_policy(sky: Sky) -> LinkPolicy:
    """Return the defaults of `lattice`, whose link classes are designed for these terminals."""
    return LinkPolicy(
        isl="lattice",
        min_elevation_deg=min((shell.min_elevation_deg for shell in sky.shells), default=25.0),
        isl_range_max_km=4_500.0,
        slew_max_deg_s=1.0,
        acquisition_ns=15 * SECOND,
    )


def _planned_policy(sky: Sky) -> LinkPolicy:
    """Return the default among the link policies that make a contact plan.

    A constellation that was loaded with its own links keeps them (`listed`). A single Walker shell
    gets +Grid, and a cluster of satellites gets `nearest`. A real catalogue gets `fitted`. So do
    several shells, which +Grid would not link to each other, unless they have more than
    `FITTED_MAX` satellites: then they get +Grid and stay separate.

    Only real catalogues get realistic terminals, because the shells in papers are modelled without
    them. Real terminals take seconds to lock on (12 s at best, as reported from SpaceX's talk at
    SPIE 2024), cannot track a peer that passes quickly, and are blinded by the Sun.

    Walker star shells switch off their cross-plane lasers beyond 70 degrees of latitude, where
    neighbours swap sides faster than a terminal can slew. Iridium does so at about 68 degrees.
    """
    if sky.wiring is not None:
        return LinkPolicy(
            isl="listed",
            isl_range_max_km=sky.wiring.isl_range_max_km,
            ground_range_max_km=sky.wiring.ground_range_max_km,
            min_elevation_deg=sky.wiring.min_elevation_deg,
        )
    if not sky.shells:
        return LinkPolicy(
            isl="fitted",
            slew_max_deg_s=1.0,
            sun_exclusion_deg=1.0,
            acquisition_ns=15 * SECOND,
            age_margin=True,
        )
    lowest = min(shell.min_elevation_deg for shell in sky.shells)
    if len(sky.shells) > 1 and all(shell.total == 1 for shell in sky.shells):  # a cluster
        return LinkPolicy(isl="nearest", min_elevation_deg=lowest, isl_range_min_km=0.0)
    if len(sky.shells) > 1 and sky.n_satellites <= FITTED_MAX:
        return LinkPolicy(isl="fitted", min_elevation_deg=lowest)
    star = any(shell.pattern == "star" for shell in sky.shells)
    return LinkPolicy(
        isl="plus-grid",
        min_elevation_deg=lowest,
        cross_plane_latitude_max_deg=70.0 if star else None,
    )


def policy_with(sky: Sky, rules: Mapping[str, Any]) -> LinkPolicy:
    """Return the default link policy for a constellation, with some settings overridden.

    Args:
        sky: The constellation.
        rules: New values by `LinkPolicy` field name. A value of None keeps the default. `isl` and
            `routing` may be a `UserFunction`.

    Raises:
        InputError: "bad-policy" if a setting is unknown or its value is invalid.
    """
    given = {name: value for name, value in rules.items() if value is not None}
    known = [field.name for field in fields(LinkPolicy)]
    for name in given:
        if name not in known:
            raise InputError("bad-policy", _no_rule(name, known))
    if isinstance(given.get("isl"), UserFunction):
        given |= {"isl": "own", "links": given["isl"]}
    elif "step_ns" in given:
        message = "step only applies to a link function of your own: add isl=FILE.py:FUNCTION"
        raise InputError("bad-policy", message)
    given["routing"] = routing_of(given.get("routing"))
    is_lattice = given.get("isl", policy_for(sky).isl) == "lattice"
    default = _lattice_policy(sky) if is_lattice else _planned_policy(sky)
    if given.get("isl", default.isl) != default.isl:
        # The default latitude limit is meant only for the cross-plane lasers of +Grid.
        default = replace(default, cross_plane_latitude_max_deg=None)
    if "min_elevation_deg" in given:
        # A maximum ground range would override the elevation that the user asked for.
        default = replace(default, ground_range_max_km=None)
    policy = _by_rules_of(sky, check_policy(replace(default, **given)))
    if is_lattice:
        return check_lattice(sky, policy)
    if policy.terrestrial_rate_bps and len(sky.stations) > TERRESTRIAL_STATIONS_MAX:
        message = f"terrestrial links join at most {TERRESTRIAL_STATIONS_MAX} stations"
        raise InputError("bad-policy", f"{message}, and there are {len(sky.stations):,}")
    if sky.n_satellites > FITTED_MAX and any(shell.relay for shell in sky.shells):
        message = (
            f"the link policy {policy.name} needs a contact plan, which is too large for "
            f"{sky.n_satellites:,} satellites: use isl=lattice, or a constellation such as odc-10k"
        )
        raise InputError("bad-policy", message)
    return policy


def check_lattice(sky: Sky, policy: LinkPolicy) -> LinkPolicy:
    """Return a `lattice` policy unchanged if it can be applied in full to a constellation.

    Raises:
        InputError: "bad-policy" if the orbits do not suit a lattice, or if it would have to ignore
            a setting.
    """
    if problem := _unfit_for_lattice(sky):
        raise InputError("bad-policy", f"the link policy lattice {problem}; use isl=fitted")
    if obstructed := [station.name for station in sky.stations if station.obstructions]:
        message = (
            f"the link policy lattice does not support the obstruction map of {obstructed[0]}: "
            f"leave it out, or use isl=fitted with at most {FITTED_MAX:,} satellites"
        )
        raise InputError("bad-policy", message)
    plain = LinkPolicy()
    unused = [name for name in _NOT_IN_LATTICE if getattr(policy, name) != getattr(plain, name)]
    if policy.ground not in ("all", "relays"):
        unused.insert(0, f"ground={policy.ground}")
    if unused:
        message = (
            f"the link policy lattice does not support {unused[0].removesuffix('_ns')}: leave it "
            f"out, or use isl=fitted with at most {FITTED_MAX:,} satellites"
        )
        raise InputError("bad-policy", message)
    if policy.ground == "relays" and not any(shell.relay for shell in sky.shells):
        raise InputError("bad-policy", "ground=relays needs a relay shell, as spacex-odc has")
    limits = policy.isl_range_max_km, policy.slew_max_deg_s
    if any(limit is not None and limit <= 0 for limit in limits):
        raise InputError("bad-policy", "isl_range_max_km and slew_max_deg_s must be greater than 0")
    if policy.acquisition_ns > LATTICE_ACQUISITION_MAX_NS:
        limit_s = LATTICE_ACQUISITION_MAX_NS // SECOND
        message = f"the link policy lattice supports an acquisition time of at most {limit_s} s"
        raise InputError("bad-policy", message)
    return policy


def _unfit_for_lattice(sky: Sky) -> str | None:
    """Return what the policy `lattice` needs and a constellation lacks, or None."""
    if not sky.shells:
        return "needs Walker shells, from a preset or a constellation code"
    if any(shell.ellipse for shell in sky.shells):
        return "needs circular orbits"
    if min(shell.slots for shell in sky.shells) < LATTICE_SLOTS_MIN:
        return f"needs at least {LATTICE_SLOTS_MIN} satellites in each plane"
    return None


def routing_of(rule: UserFunction | str | None) -> UserFunction | None:
    """Convert a routing setting to the user's function, or to None for the built-in routing.

    Raises:
        InputError: "bad-policy" if `rule` is a string other than `BUILT_IN_ROUTING`.
    """
    if not isinstance(rule, str):
        return rule
    if rule != BUILT_IN_ROUTING:
        message = f"no routing is called {rule!r}; there are {BUILT_IN_ROUTING}, FILE.py:FUNCTION"
        raise InputError("bad-policy", message)
    return None


def _no_rule(name: str, known: Iterable[str]) -> str:
    return f"a link policy has no {name!r}{did_you_mean(name, known)}"


def rules_of(texts: Iterable[str]) -> dict[str, Any]:
    """Parse settings such as `isl_range_max_km=5000` or `acquisition=15s` into a dict.

    The keys are `LinkPolicy` field names. A duration is written without its field's `_ns` suffix.

    Raises:
        InputError: "bad-policy" if a setting is unknown or its value has the wrong type.
    """
    types = get_type_hints(LinkPolicy) | {"isl": Lasers, "routing": Literal["delay"]}
    del types["links"]
    rules: dict[str, Any] = {}
    for text in texts:
        name, _, value = (part.strip() for part in text.partition("="))
        if f"{name}_ns" in types:
            rules[f"{name}_ns"] = parse_duration(value)
            continue
        if name not in types:
            raise InputError("bad-policy", _no_rule(name, types))
        unit_bps = rate_key_unit(name)
        try:
            kind = str if name in ("isl", "routing") and is_function_name(value) else types[name]
            rules[name] = msgspec.convert(rate_as_number(value, unit_bps), kind, strict=False)
        except msgspec.ValidationError as error:
            known = get_args(types[name]) if name in ("isl", "routing") else ()
            choices = f"; there are {', '.join(known)}, FILE.py:FUNCTION" if known else ""
            advice = "; write a rate such as 2Mb/s or 2e6" if unit_bps else choices
            raise InputError("bad-policy", f"{text!r}: {error}{advice}") from None
    return rules


def _check_names(policy: LinkPolicy) -> None:
    if policy.links is None and policy.isl not in get_args(Lasers):
        known = ", ".join((*get_args(Lasers), "FILE.py:FUNCTION"))
        raise InputError(
            "bad-policy", f"no laser policy is called {policy.isl!r}; there are {known}"
        )
    if policy.ground not in get_args(Ground):
        known = ", ".join(get_args(Ground))
        message = f"no ground policy is called {policy.ground!r}; there are {known}"
        raise InputError("bad-policy", message)
    if policy.ground == "relays" and policy.isl != "lattice":
        raise InputError("bad-policy", "ground=relays needs the link policy lattice")


def check_policy(policy: LinkPolicy) -> LinkPolicy:
    """Validate a link policy and return it unchanged.

    Raises:
        InputError: "bad-policy" if a method name is unknown or a value is out of range.
    """
    p = policy
    _check_names(p)
    if not 1 <= p.rules <= SKY_RULES:
        raise InputError("bad-policy", f"rules must be from 1 to {SKY_RULES}, not {p.rules}")
    limits = (
        p.cross_plane_latitude_max_deg,
        p.isl_range_max_km,
        p.ground_range_max_km,
        p.slew_max_deg_s,
        p.sun_exclusion_deg,
        p.isl_range_min_km,
        p.isl_full_rate_km,
        p.uplink_rate_bps,
        p.downlink_rate_bps,
        p.terrestrial_rate_bps,
    )
    numbers = [p.min_elevation_deg, p.grazing_altitude_km, p.isl_rate_bps, p.ground_rate_bps]
    numbers += [limit for limit in limits if limit is not None]
    if not all(map(math.isfinite, numbers)):
        raise InputError("bad-policy", f"a limit of the link policy is not finite: {p.name}")
    if not -5.0 <= p.min_elevation_deg < 90.0:
        raise InputError(
            "bad-policy", f"the minimum elevation must be in [-5, 90), not {p.min_elevation_deg}"
        )
    if not (1 <= p.terminals <= 8 and 1 <= p.antennas <= 64):
        message = "a satellite must have 1 to 8 terminals, and a station 1 to 64 antennas"
        hint = "; for satellites without lasers, use isl=none" if p.terminals == 0 else ""
        raise InputError("bad-policy", message + hint)
    if not 0 <= p.acquisition_ns <= 10 * MINUTE:
        raise InputError("bad-policy", "the acquisition time must be from 0 to 10 minutes")
    if not STEP_MIN_NS <= p.step_ns <= STEP_MAX_NS or p.step_ns % MILLISECOND:
        raise InputError("bad-policy", "the step must be from 100ms to 24h, in whole milliseconds")
    _check_positive(p)
    _check_tick(p)
    return policy


def _check_tick(policy: LinkPolicy) -> None:
    if policy.tick_ns % (30 * SECOND):
        message = "the tick must be a multiple of 30 s, the orbit sampling step"
        raise InputError("bad-policy", message)
    if policy.uses_rules_5 and policy.has_uneven_tick and policy.tick_ns > TICK_MAX_NS:
        message = f"the tick must be at most {TICK_MAX_NS // HOUR}h"
        raise InputError("bad-policy", f"{message}, because a plan holds the orbits of whole ticks")


def _check_positive(policy: LinkPolicy) -> None:
    if 0 in (policy.uplink_rate_bps, policy.downlink_rate_bps):
        message = (
            "the uplink and downlink rates must be greater than 0, because daemons need both "
            "directions for a link; queries accept one-way contacts in a file given with --plan"
        )
        raise InputError("bad-policy", message)
    rates = policy.isl_rate_bps, policy.ground_rate_bps, policy.up_bps, policy.down_bps
    fibre_bps = policy.terrestrial_rate_bps
    if min(*rates, policy.tick_ns) <= 0 or (fibre_bps is not None and fibre_bps <= 0):
        raise InputError("bad-policy", "the link rates and the tick must be greater than 0")
    if policy.isl_full_rate_km is not None and policy.isl_full_rate_km < 0.001:
        raise InputError("bad-policy", "isl_full_rate_km must be at least 0.001")
