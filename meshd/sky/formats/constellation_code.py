"""Parses and writes constellation codes, which describe Walker shells in one line of text.

The syntax is that of the IETF draft draft-piraux-space-constellation-code-03. It includes three
additions from Tim van der Lee's ConstellationCode, on which the draft is based: a RAAN offset,
elliptical orbits, and an anomaly offset written after a slash.
"""

from __future__ import annotations

import re

from meshd.sky.walker import Shell, check_shell
from protocols.errors import InputError

SHELLS_MAX = 4_096
"""Maximum number of shells in one constellation code."""

_CODE = re.compile(
    r"(?P<pattern>[DS])(?:/(?P<raan>[^:/]+))?:(?P<orbit>[^:]+):(?P<inclination>[^:]+)"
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
    return check_shell(
        Shell(
            name=name,
            planes=planes,
            slots=total // planes,
            altitude_km=(orbit[0] + orbit[1]) / 2 if ellipse else orbit[0],
            inclination_deg=_number(match["inclination"]),
            pattern="delta" if match["pattern"].upper() == "D" else "star",
            phasing=int(match["phasing"]),
            source=part.strip(),
            raan_offset_deg=_number(match["raan"] or "0"),
            anomaly_offset_deg=_number(match["anomaly"] or "0"),
            ellipse=ellipse,
        )
    )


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
