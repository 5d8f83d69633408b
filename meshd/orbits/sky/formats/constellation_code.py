"""Parses and writes constellation codes, which describe Walker shells in one line of text.

The syntax is that of the IETF draft draft-piraux-space-constellation-code-03. It includes three
additions from Tim van der Lee's ConstellationCode, on which the draft is based: a RAAN offset,
elliptical orbits, and an anomaly offset written after a slash. Two additions are our own: `sso` for
the sun-synchronous inclination, and a local time in place of the RAAN offset.
"""

import re
from dataclasses import replace

from meshd.orbits.sky.propagate import EARTH_RADIUS_KM, sun_synchronous_deg
from meshd.orbits.sky.walker import Shell, check_shell, raan_at_local_time_deg
from protocols.errors import InputError

SHELLS_MAX = 4_096
"""Maximum number of shells in one constellation code."""

SUN_SYNCHRONOUS_WITHIN_DEG = 0.2
"""Maximum distance from the sun-synchronous inclination for a shell that is given a local time.

At this distance the local time drifts by about half an hour a year.
"""

_LOCAL_TIME = re.compile(r"([01]?\d|2[0-3])[h:]([0-5]\d)?", re.ASCII | re.IGNORECASE)
"""Pattern for a time of day such as `18h`, `10h30` or `10:30`. It captures hours and minutes."""

_CODE = re.compile(
    r"(?P<pattern>[DS])(?:/(?P<raan>\d\d?:\d\d|[^:/]+))?:(?P<orbit>[^:]+):(?P<inclination>[^:]+)"
    r":(?P<total>\d+)/(?P<planes>\d+)/(?P<phasing>\d+)(?:[/:](?P<anomaly>[^/:]+))?",
    re.ASCII | re.IGNORECASE,
)
"""Pattern of one shell in a constellation code, such as `D:550:53:1584/72/39`."""


def parse_code(code: str) -> tuple[Shell, ...]:
    """Parse a constellation code, such as `D:550:53:1584/72/39`, into Walker shells.

    Each shell is `PATTERN[/RAAN]:ALTITUDE:INCLINATION:T/P/F[:ANOMALY]`, where PATTERN is `D`
    (delta) or `S` (star), and T/P/F are total satellites, planes and phasing. ALTITUDE is in km, or
    is apogee/perigee/argument of perigee for an ellipse. Several shells are joined by `+` and are
    named `s1`, `s2` and so on. A single shell is named `s`.

    INCLINATION may be `sso`, which makes the shell sun-synchronous. RAAN may then be the mean local
    time of the first plane's ascending node (LTAN), as in `D/18h:650:sso:400/1/0`.

    Raises:
        InputError: "bad-code" for invalid syntax, or "bad-shell" for a value out of range.
    """
    shells = []
    parts = code.strip().split("+")
    if len(parts) > SHELLS_MAX:
        raise InputError("bad-code", f"{len(parts)} shells in one code, at most {SHELLS_MAX}")
    for place, part in enumerate(parts, start=1):
        match = _CODE.fullmatch(part.strip())
        if match is None:
            raise InputError(
                "bad-code", f"not a constellation code: {part!r}; write D:550:53.0:1584/72/39"
            )
        shells.append(_shell("s" if len(parts) == 1 else f"s{place}", part, match))
    return tuple(shells)


def _shell(name: str, part: str, match: re.Match[str]) -> Shell:
    total = int(match["total"])
    planes = int(match["planes"])
    if planes == 0 or total == 0 or total % planes:
        raise InputError("bad-code", f"{total} satellites do not fill {planes} planes evenly")
    orbit = [_number(word) for word in match["orbit"].split("/")]
    if len(orbit) not in (1, 3):
        raise InputError(
            "bad-code", f"{match['orbit']!r} is neither an altitude nor apogee/perigee/argument"
        )
    ellipse = (orbit[0], orbit[1], orbit[2]) if len(orbit) == 3 else None
    is_sso = match["inclination"].lower() == "sso"
    is_timed = bool(re.search("[hH:]", match["raan"] or ""))
    raan_of = _raan_at_local_time if is_timed else _number
    shell = check_shell(
        Shell(
            name=name,
            planes=planes,
            slots=total // planes,
            altitude_km=(orbit[0] + orbit[1]) / 2 if ellipse else orbit[0],
            inclination_deg=90.0 if is_sso else _number(match["inclination"]),
            pattern="delta" if match["pattern"].upper() == "D" else "star",
            phasing=int(match["phasing"]),
            source=part.strip(),
            raan_offset_deg=raan_of(match["raan"] or "0"),
            anomaly_offset_deg=_number(match["anomaly"] or "0"),
            ellipse=ellipse,
        )
    )
    if is_sso:
        return replace(shell, inclination_deg=_sun_synchronous_deg(shell))
    if is_timed:
        needed_deg = _sun_synchronous_deg(shell)
        if abs(shell.inclination_deg - needed_deg) > SUN_SYNCHRONOUS_WITHIN_DEG:
            raise InputError(
                "bad-shell",
                f"{shell.source}: only a sun-synchronous shell keeps its local time, and that "
                f"takes {needed_deg:.1f} degrees at this altitude; write sso as the inclination, "
                "or give the RAAN in degrees",
            )
    return shell


def _raan_at_local_time(text: str) -> float:
    found = _LOCAL_TIME.fullmatch(text)
    if found is None:
        raise InputError("bad-code", f"{text!r} is not a local time; write 18h or 10h30")
    return raan_at_local_time_deg(int(found[1]) + int(found[2] or 0) / 60)


def _sun_synchronous_deg(shell: Shell) -> float:
    """Return the shell's sun-synchronous inclination, rounded so that all CPUs agree."""
    apogee_km, perigee_km, _ = shell.ellipse or (0.0, 0.0, 0.0)
    eccentricity = (apogee_km - perigee_km) / 2 / (EARTH_RADIUS_KM + shell.altitude_km)
    try:
        return round(sun_synchronous_deg(shell.altitude_km, eccentricity), 3)
    except ValueError:
        message = f"{shell.source}: no inclination is sun-synchronous at this altitude"
        raise InputError("bad-shell", message) from None


def _number(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        raise InputError("bad-code", f"{text!r} is not a number") from None


def code_of(shell: Shell) -> str:
    """Return a shell's constellation code, in the form that `parse_code` reads."""
    raan = f"/{shell.raan_offset_deg!r}" if shell.raan_offset_deg else ""
    anomaly = f":{shell.anomaly_offset_deg!r}" if shell.anomaly_offset_deg else ""
    letter = "D" if shell.pattern == "delta" else "S"
    orbit = "/".join(map(repr, shell.ellipse)) if shell.ellipse else repr(shell.altitude_km)
    return (
        f"{letter}{raan}:{orbit}:{shell.inclination_deg!r}"
        f":{shell.total}/{shell.planes}/{shell.phasing}{anomaly}"
    )
