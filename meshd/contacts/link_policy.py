"""Which pairs of sites may have a link, and when. Neighbours need the same policy: `code`.

`policy_for` has the policy that suits a sky, `policy_with` the same with some rules changed.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, fields, replace
from typing import Any, Literal, TypeAlias, get_args, get_type_hints

import msgspec

from meshd.intake.functions import UserFunction, is_function_name
from meshd.names import did_you_mean
from meshd.sky.rules import SKY_RULES
from meshd.sky.sky import Sky
from meshd.sky.timescale import parse_duration
from protocols.errors import InputError
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Duration

Lasers: TypeAlias = Literal["plus-grid", "fitted", "nearest", "listed"]
Ground: TypeAlias = Literal["all", "highest", "longest"]

BUILT_IN_ROUTING = "delay"

STEP_MIN_NS = 100 * MILLISECOND
STEP_MAX_NS = 24 * HOUR

FITTED_MAX = 120_000
"""Up to so many satellites several shells are linked by default: it takes half a minute."""


@dataclass(frozen=True, slots=True)
class LinkPolicy:
    """The rules for links: lasers between satellites, radio to the ground.

    `plus-grid` links each satellite with the two next in its plane and one in each neighbouring
    plane. `fitted` selects lasting pairs among the satellites of a real catalogue, `nearest` the
    nearest pairs anew at each aligned tick; both keep to `terminals` a satellite. `listed` takes
    the pairs that came with the sky, `own` those that the function `links` gives at each step.

    A laser needs `grazing_altitude_km` between its beam and the surface, no Sun within
    `sun_exclusion_deg` of it, and a line of sight that turns slower than `slew_max_deg_s` (in
    space, not in the frame of the satellite). It carries data `acquisition_ns` after it may begin.
    A cross-plane laser is off while either end is beyond `cross_plane_latitude_max_deg`.

    A station has a link to every satellite above `min_elevation_deg`, or in each slot of 15 s to
    as many as it has `antennas`: the `highest`, or those that stay `longest`. A
    `ground_range_max_km` is the only limit of ground links, even through the Earth. With
    `age_margin` contacts shrink as elements age.
    """

    isl: Lasers | Literal["own"] = "plus-grid"
    terminals: int = 4
    min_elevation_deg: float = 25.0
    # 80 km: below, refraction and absorption bend and dim the beam (Hypatia, celestial use it).
    grazing_altitude_km: float = 80.0
    cross_plane_latitude_max_deg: float | None = None
    isl_range_max_km: float | None = None
    isl_range_min_km: float = 50.0
    """For pairs that are selected: closer satellites pass faster than a terminal turns."""
    slew_max_deg_s: float | None = None
    sun_exclusion_deg: float | None = None
    acquisition_ns: Duration = 0
    age_margin: bool = False
    isl_rate_bps: float = 100e9
    ground: Ground = "all"
    ground_range_max_km: float | None = None
    antennas: int = 1
    ground_rate_bps: float = 10e9
    tick_ns: Duration = 5 * MINUTE
    rules: int = SKY_RULES
    """The numbered set of `meshd/sky/rules.py`."""
    links: UserFunction | None = None
    step_ns: Duration = 15 * SECOND
    routing: UserFunction | None = None
    """The user's rule for packets on these links: a mesh shares it as it shares them."""

    @property
    def name(self) -> str:
        """Of its choice of lasers, as people write it."""
        return str(self.links or self.isl)

    @property
    def code(self) -> str:
        """A short text, equal exactly when two policies are: the hello compares it.

        A setting that was added after release 0.1.0 enters only where it changes links.
        """
        values = {field.name: getattr(self, field.name) for field in fields(self)}
        if self.rules == 1 or self.isl in ("plus-grid", "listed"):
            del values["rules"]
        if self.links is None:
            del values["step_ns"]
        own = {name: values.pop(name) for name in ("links", "routing")}
        digests = "".join(f";{name}={each.digest}" for name, each in own.items() if each)
        rules = ";".join(f"{name}={value!r}" for name, value in values.items())
        return f"{self.isl};{hashlib.sha256(rules.encode()).hexdigest()[:32]}{digests}"


def function_digests(code: str) -> dict[str, str]:
    """The digests of the user's functions in the code of a policy: `links`, `routing`."""
    return {name: digest for name, _, digest in (p.partition("=") for p in code.split(";")[2:])}


def policy_for(sky: Sky) -> LinkPolicy:
    """The policy that suits a sky: +Grid for a Walker shell, `fitted` for a real catalogue and for
    several shells, which +Grid would not link with each other.

    A sky that came with its links keeps them. Beyond FITTED_MAX satellites shells are not linked.
    Real terminals take some seconds to find each other (12 s at best, reported from SpaceX's talk
    at SPIE 2024), do not follow a peer that passes fast, and are blinded by the Sun; the shells of
    papers model none of this. Star shells switch their cross-plane lasers off beyond 70 degrees,
    where neighbours swap sides faster than a terminal slews (Iridium does so at about 68).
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
    """The policy that suits a sky with some fields changed; a rule that is None changes nothing.

    `isl` and `routing` may be a `UserFunction`. Raises InputError "bad-policy".
    """
    given = {name: value for name, value in rules.items() if value is not None}
    known = [field.name for field in fields(LinkPolicy)]
    for name in given:
        if name not in known:
            raise InputError("bad-policy", _no_rule(name, known))
    if isinstance(given.get("isl"), UserFunction):
        given |= {"isl": "own", "links": given["isl"]}
    elif "step_ns" in given:
        raise InputError("bad-policy", "step is for links of your own: add isl=FILE.py:FUNCTION")
    given["routing"] = routing_of(given.get("routing"))
    default = policy_for(sky)
    if given.get("isl", default.isl) != default.isl:
        # The limit is for +Grid's cross-plane lasers, not for pairs that are selected otherwise.
        default = replace(default, cross_plane_latitude_max_deg=None)
    if "min_elevation_deg" in given:
        # With a maximum range the elevation would not count.
        default = replace(default, ground_range_max_km=None)
    return check_policy(replace(default, **given))


def routing_of(rule: UserFunction | str | None) -> UserFunction | None:
    """None for the built-in rule. Raises InputError "bad-policy" for any other name."""
    if not isinstance(rule, str):
        return rule
    if rule != BUILT_IN_ROUTING:
        message = f"no routing is called {rule!r}; there are {BUILT_IN_ROUTING}, FILE.py:FUNCTION"
        raise InputError("bad-policy", message)
    return None


def _no_rule(name: str, known: Iterable[str]) -> str:
    return f"a link policy has no {name!r}{did_you_mean(name, known)}"


def rules_of(texts: Iterable[str]) -> dict[str, Any]:
    """Rules as people write them, `isl_range_max_km=5000` or `acquisition=15s`, by field.

    Raises InputError "bad-policy".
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
        try:
            kind = str if name in ("isl", "routing") and is_function_name(value) else types[name]
            rules[name] = msgspec.convert(value, kind, strict=False)
        except msgspec.ValidationError as error:
            known = get_args(types[name]) if name in ("isl", "routing") else ()
            choices = f"; there are {', '.join(known)}, FILE.py:FUNCTION" if known else ""
            raise InputError("bad-policy", f"{text!r}: {error}{choices}") from None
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


def check_policy(policy: LinkPolicy) -> LinkPolicy:
    """The same policy, if its rules are possible; raises InputError "bad-policy"."""
    p = policy
    _check_names(p)
    if not 1 <= p.rules <= SKY_RULES:
        raise InputError("bad-policy", f"the sets of rules are 1 to {SKY_RULES}, not {p.rules}")
    limits = (
        p.cross_plane_latitude_max_deg,
        p.isl_range_max_km,
        p.ground_range_max_km,
        p.slew_max_deg_s,
        p.sun_exclusion_deg,
        p.isl_range_min_km,
    )
    numbers = [p.min_elevation_deg, p.grazing_altitude_km, p.isl_rate_bps, p.ground_rate_bps]
    numbers += [limit for limit in limits if limit is not None]
    if not all(map(math.isfinite, numbers)):
        raise InputError("bad-policy", f"a limit of the link policy is not finite: {p.code}")
    if not -5.0 <= p.min_elevation_deg < 90.0:
        raise InputError("bad-policy", f"lowest elevation {p.min_elevation_deg} is not in [-5, 90)")
    if not (1 <= p.terminals <= 8 and 1 <= p.antennas <= 64):
        raise InputError(
            "bad-policy", "a satellite has 1 to 8 terminals, a station 1 to 64 antennas"
        )
    if not 0 <= p.acquisition_ns <= 10 * MINUTE:
        raise InputError("bad-policy", "acquisition takes 0 to 10 minutes")
    if not STEP_MIN_NS <= p.step_ns <= STEP_MAX_NS or p.step_ns % MILLISECOND:
        raise InputError("bad-policy", "the step is 100ms to 24h, in whole milliseconds")
    if p.tick_ns % (30 * SECOND):
        raise InputError("bad-policy", "the tick is a multiple of 30 s, where states are known")
    if p.isl_rate_bps <= 0 or p.ground_rate_bps <= 0 or p.tick_ns <= 0:
        raise InputError("bad-policy", "rates and the tick are more than 0")
    return policy
