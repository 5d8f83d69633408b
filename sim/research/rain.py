"""Rain on ground links: the fade by ITU-R P.618-13 and P.838-3, and the rate that it leaves.

`Rain` holds the settings, `parse_rain` reads them. Gases, clouds and scintillation are left out.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import numpy as np

from meshd.contacts.trajectory import FloatArray
from meshd.names import did_you_mean, fold
from meshd.sky import GroundStation
from protocols.errors import InputError
from sim.research.inputs import parse_number, reading

ITU = "Rain fade: Recommendations ITU-R P.618-13, P.838-3, P.837-1 and P.839-2."

ZONES_MM_H = dict(
    zip(
        "ABCDEFGHJKLMNPQ",
        (8, 12, 15, 19, 22, 28, 30, 32, 35, 42, 60, 63, 95, 145, 115),
        strict=True,
    )
)
"""The rain rate that is exceeded for 0.01 % of a year in each climatic zone of P.837-1."""

RATE_MAX_MM_H = 300.0
_EFFECTIVE_RADIUS_KM = 8_500.0
_RANGES = {
    "percent": (0.001, 5.0),  # where P.618 holds, as for frequencies
    "frequency_ghz": (1.0, 55.0),
    "terminal_frequency_ghz": (1.0, 55.0),
    "tilt_deg": (0.0, 90.0),
    "height_km": (0.0, 10.0),
    "snr_db": (-10.0, 60.0),
    "snr_min_db": (-30.0, 60.0),
}


@dataclass(frozen=True, slots=True)
class Rain:
    """The fade that is exceeded for `percent` of a year, on all ground links at once."""

    rate_mm_h: float = 0.0
    """Exceeded for 0.01 % of a year."""
    by_station: Mapping[str, float] = field(default_factory=dict)
    """Rates that differ from it."""
    percent: float = 0.01
    frequency_ghz: float = 20.0
    """Of stations and gateways."""
    terminal_frequency_ghz: float = 12.0
    tilt_deg: float = 45.0
    """Of the polarisation: 0 is horizontal, 90 vertical, 45 circular."""
    height_km: float | None = None
    """Up to which it rains; by latitude if None."""
    snr_db: float = 15.0
    """Under a clear sky."""
    snr_min_db: float = -2.35
    """Below it a link is lost: what DVB-S2's most robust mode needs."""

    def rates_at(self, stations: Sequence[GroundStation]) -> FloatArray:
        """The rain rate of each station. Raises InputError "bad-rain" for an unknown name."""
        number = {fold(station.name): n for n, station in enumerate(stations)}
        rates = np.full(len(stations), self.rate_mm_h)
        for name, rate in self.by_station.items():
            if fold(name) not in number:
                hint = did_you_mean(name, [*_RANGES, *(station.name for station in stations)])
                raise InputError("bad-rain", f"{name!r} is no station and no setting of rain{hint}")
            rates[number[fold(name)]] = rate
        return rates

    def fade_db(self, link: SlantPath, rate_mm_h: Any, frequency_ghz: float) -> FloatArray:
        """Section 2.2.1.1 of P.618-13, whose steps are numbered here."""
        latitude = np.abs(link.latitude_deg)
        elevation = np.maximum(link.elevation_deg, 0.01)
        sin = np.sin(np.radians(elevation))
        cos = np.cos(np.radians(elevation))
        top_km = rain_height_km(link.latitude_deg) if self.height_km is None else self.height_km
        is_wet = (top_km > link.altitude_km) & (np.asarray(rate_mm_h) > 0)
        depth_km = np.where(is_wet, top_km - link.altitude_km, 1.0)
        curved = 2 * depth_km / (np.sqrt(sin**2 + 2 * depth_km / _EFFECTIVE_RADIUS_KM) + sin)
        ground_km = np.where(elevation >= 5, depth_km / sin, curved) * cos  # 2, 3
        rate = np.where(is_wet, rate_mm_h, 1.0)
        db_km = specific_attenuation_db_km(rate, frequency_ghz, elevation, self.tilt_deg)  # 5
        horizontal = 0.78 * np.sqrt(ground_km * db_km / frequency_ghz)
        reduced_km = ground_km / (1 + horizontal - 0.38 * (1 - np.exp(-2 * ground_km)))  # 6
        wet_km = np.minimum(reduced_km / cos, depth_km / sin)  # out by the side, or by the top
        tropical = np.maximum(36 - latitude, 0)
        vertical = 31 * (1 - np.exp(-elevation / (1 + tropical))) * np.sqrt(wet_km * db_km)
        fade = db_km * wet_km / (1 + np.sqrt(sin) * (vertical / frequency_ghz**2 - 0.45))  # 7 to 9
        p = self.percent
        beta = 0.005 * tropical + np.where(elevation >= 25, 0, 1.8 - 4.25 * sin)
        beta = np.where((p >= 1) | (latitude >= 36), 0, beta)
        power = 0.655 + 0.033 * np.log(p) - 0.045 * np.log(fade) - beta * (1 - p) * sin  # 10
        return np.where(is_wet, fade * (p / 0.01) ** -power, 0.0)

    def rate_share(self, fade_db: FloatArray) -> FloatArray:
        """The part of its rate that a link keeps, by Shannon's bound; 0 where it is lost."""
        snr_db = self.snr_db - fade_db
        share = np.log1p(10 ** (snr_db / 10)) / np.log1p(10 ** (self.snr_db / 10))
        return np.where(snr_db >= self.snr_min_db, share, 0.0)


class SlantPath(NamedTuple):
    """Ground links, as numbers or arrays of one shape."""

    latitude_deg: Any
    altitude_km: Any
    elevation_deg: Any


def rain_height_km(latitude_deg: Any) -> FloatArray:
    """The height of the 0 °C isotherm by P.839-2, which needs no map."""
    north = 5 - 0.075 * (latitude_deg - 23)
    south = 5 + 0.1 * (latitude_deg + 21)
    return np.asarray(np.clip(np.minimum(north, south), 0, 5))


class _Fit(NamedTuple):
    """A table of P.838-3: Gaussians (a, b, c) and a straight line, over log10 of GHz."""

    gaussians: tuple[tuple[float, float, float], ...]
    slope: float
    offset: float

    def at(self, frequency_ghz: float) -> float:
        x = np.log10(frequency_ghz)
        bells = sum(a * np.exp(-(((x - b) / c) ** 2)) for a, b, c in self.gaussians)
        return float(bells + self.slope * x + self.offset)


_LOG_K_HORIZONTAL = _Fit(
    (
        (-5.33980, -0.10008, 1.13098),
        (-0.35351, 1.26970, 0.45400),
        (-0.23789, 0.86036, 0.15354),
        (-0.94158, 0.64552, 0.16817),
    ),
    -0.18961,
    0.71147,
)
_LOG_K_VERTICAL = _Fit(
    (
        (-3.80595, 0.56934, 0.81061),
        (-3.44965, -0.22911, 0.51059),
        (-0.39902, 0.73042, 0.11899),
        (0.50167, 1.07319, 0.27195),
    ),
    -0.16398,
    0.63297,
)
_ALPHA_HORIZONTAL = _Fit(
    (
        (-0.14318, 1.82442, -0.55187),
        (0.29591, 0.77564, 0.19822),
        (0.32177, 0.63773, 0.13164),
        (-5.37610, -0.96230, 1.47828),
        (16.1721, -3.29980, 3.43990),
    ),
    0.67849,
    -1.95537,
)
_ALPHA_VERTICAL = _Fit(
    (
        (-0.07771, 2.33840, -0.76284),
        (0.56727, 0.95545, 0.54039),
        (-0.20238, 1.14520, 0.26809),
        (-48.2991, 0.791669, 0.116226),
        (48.5833, 0.791459, 0.116479),
    ),
    -0.053739,
    0.83433,
)


def specific_attenuation_db_km(
    rate_mm_h: Any, frequency_ghz: float, elevation_deg: Any, tilt_deg: float
) -> FloatArray:
    """k R^alpha, by equations 1 to 5 of P.838-3."""
    k_h = 10 ** _LOG_K_HORIZONTAL.at(frequency_ghz)
    k_v = 10 ** _LOG_K_VERTICAL.at(frequency_ghz)
    h = k_h * _ALPHA_HORIZONTAL.at(frequency_ghz)
    v = k_v * _ALPHA_VERTICAL.at(frequency_ghz)
    lean = np.cos(np.radians(elevation_deg)) ** 2 * np.cos(np.radians(2 * tilt_deg))
    k = (k_h + k_v + (k_h - k_v) * lean) / 2
    return np.asarray(k * rate_mm_h ** ((h + v + (h - v) * lean) / (2 * k)))


def parse_rain(texts: Iterable[str] | None) -> Rain | None:
    """Of `42`, a zone such as `K`, `London=25` and `percent=0.1`. Raises InputError "bad-rain"."""
    settings: dict[str, Any] = {}
    by_station = {}
    for text in texts or ():
        name, _, value = (part.strip() for part in text.rpartition("="))
        with reading("bad-rain", f"--rain {text}"):
            if name in _RANGES:
                settings[name] = parse_number(value, name, *_RANGES[name])
            elif name:
                by_station[name] = _rain_rate(value)
            else:
                settings["rate_mm_h"] = _rain_rate(value)
    if settings and not by_station and "rate_mm_h" not in settings:
        raise InputError("bad-rain", "give the rain rate too, in mm/h or as a zone: --rain 42")
    return Rain(by_station=by_station, **settings) if settings or by_station else None


def _rain_rate(text: str) -> float:
    if text.upper() in ZONES_MM_H:
        return float(ZONES_MM_H[text.upper()])
    what = f"the rate (mm/h, or a zone of {''.join(ZONES_MM_H)})"
    return parse_number(text, what, 0, RATE_MAX_MM_H)
