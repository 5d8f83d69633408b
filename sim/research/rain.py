"""Rain fade on ground links by ITU-R P.618-13 and P.838-3, and its effect on the link rate.

`Rain` holds the parameters of the model, and `parse_rain` builds one from `--rain` options.
Attenuation by gases, clouds and scintillation is not modelled.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import numpy as np

from meshd.base.names import did_you_mean, fold
from meshd.orbits.contacts.trajectory import FloatArray
from meshd.orbits.sky import GroundStation
from protocols.errors import InputError
from sim.scenario.cells import parse_number, reading

ITU = "Rain fade: Recommendations ITU-R P.618-13, P.838-3, P.837-1 and P.839-2."
"""Attribution for the rain model, written to the `CITATION.md` of studies that use it."""

ZONES_MM_H = dict(
    zip(
        "ABCDEFGHJKLMNPQ",
        (8, 12, 15, 19, 22, 28, 30, 32, 35, 42, 60, 63, 95, 145, 115),
        strict=True,
    )
)
"""Rain rate that is exceeded for 0.01% of a year in each climatic zone of ITU-R P.837-1."""

RATE_MAX_MM_H = 300.0
"""Highest rain rate that `--rain` accepts."""

_EFFECTIVE_RADIUS_KM = 8_500.0
"""Effective Earth radius of ITU-R P.618, used for slant paths below 5° of elevation."""

_RANGES = {
    "percent": (0.001, 5.0),  # this and the frequencies span the validity range of P.618
    "frequency_ghz": (1.0, 55.0),
    "terminal_frequency_ghz": (1.0, 55.0),
    "tilt_deg": (0.0, 90.0),
    "height_km": (0.0, 10.0),
    "snr_db": (-10.0, 60.0),
    "snr_min_db": (-30.0, 60.0),
}
"""Minimum and maximum value of each named `--rain` setting."""


@dataclass(frozen=True, slots=True)
class Rain:
    """Parameters of the rain fade model.

    The model applies the attenuation that is exceeded for `percent` of a year to all ground links
    at the same time. It is a statistical worst case, not a weather simulation.
    """

    rate_mm_h: float = 0.0
    """Rain rate exceeded for 0.01% of a year, for all places not listed in `by_station`."""
    by_station: Mapping[str, float] = field(default_factory=dict)
    """Rain rates in mm/h that override `rate_mm_h`, keyed by ground station name."""
    percent: float = 0.01
    """Percentage of a year for which the modelled attenuation is exceeded."""
    frequency_ghz: float = 20.0
    """Carrier frequency of the links of ground stations and gateways."""
    terminal_frequency_ghz: float = 12.0
    """Carrier frequency of the links of user terminals."""
    tilt_deg: float = 45.0
    """Polarisation tilt angle: 0 is horizontal, 90 is vertical and 45 is circular."""
    height_km: float | None = None
    """Altitude up to which rain falls, or None to derive it from the latitude."""
    snr_db: float = 15.0
    """Signal-to-noise ratio of a ground link in clear weather."""
    snr_min_db: float = -2.35
    """SNR below which a link is in outage. The default is that of DVB-S2's most robust mode."""

    def rates_at(self, stations: Sequence[GroundStation]) -> FloatArray:
        """Return the rain rate at each of `stations`, in mm/h.

        Raises:
            InputError: "bad-rain" if `by_station` names a station that is not among them.
        """
        number = {fold(station.name): n for n, station in enumerate(stations)}
        rates = np.full(len(stations), self.rate_mm_h)
        for name, rate in self.by_station.items():
            if fold(name) not in number:
                hint = did_you_mean(name, [*_RANGES, *(station.name for station in stations)])
                raise InputError("bad-rain", f"{name!r} is not a station or a rain setting{hint}")
            rates[number[fold(name)]] = rate
        return rates

    def fade_db(self, link: SlantPath, rate_mm_h: Any, frequency_ghz: float) -> FloatArray:
        """Return the rain attenuation of ground links, following ITU-R P.618-13, section 2.2.1.1.

        Args:
            rate_mm_h: The rain rate exceeded for 0.01% of a year, as a scalar or one value per
                link.
        """
        latitude = np.abs(link.latitude_deg)
        elevation = np.maximum(link.elevation_deg, 0.01)
        sin = np.sin(np.radians(elevation))
        cos = np.cos(np.radians(elevation))
        top_km = rain_height_km(link.latitude_deg) if self.height_km is None else self.height_km
        is_wet = (top_km > link.altitude_km) & (np.asarray(rate_mm_h) > 0)
        depth_km = np.where(is_wet, top_km - link.altitude_km, 1.0)
        curved = 2 * depth_km / (np.sqrt(sin**2 + 2 * depth_km / _EFFECTIVE_RADIUS_KM) + sin)
        ground_km = np.where(elevation >= 5, depth_km / sin, curved) * cos  # steps 2 and 3
        rate = np.where(is_wet, rate_mm_h, 1.0)
        db_km = specific_attenuation_db_km(rate, frequency_ghz, elevation, self.tilt_deg)  # step 5
        horizontal = 0.78 * np.sqrt(ground_km * db_km / frequency_ghz)
        reduced_km = ground_km / (1 + horizontal - 0.38 * (1 - np.exp(-2 * ground_km)))  # step 6
        # Steps 7 to 9. The path leaves the rain cell through either its side or its top.
        wet_km = np.minimum(reduced_km / cos, depth_km / sin)
        tropical = np.maximum(36 - latitude, 0)
        vertical = 31 * (1 - np.exp(-elevation / (1 + tropical))) * np.sqrt(wet_km * db_km)
        fade = db_km * wet_km / (1 + np.sqrt(sin) * (vertical / frequency_ghz**2 - 0.45))
        p = self.percent  # step 10 scales the attenuation from 0.01% of a year to p
        beta = 0.005 * tropical + np.where(elevation >= 25, 0, 1.8 - 4.25 * sin)
        beta = np.where((p >= 1) | (latitude >= 36), 0, beta)
        power = 0.655 + 0.033 * np.log(p) - 0.045 * np.log(fade) - beta * (1 - p) * sin
        return np.where(is_wet, fade * (p / 0.01) ** -power, 0.0)

    def rate_share(self, fade_db: FloatArray) -> FloatArray:
        """Return the fraction of its clear-weather rate that a link keeps at a given attenuation.

        The rate scales with the Shannon capacity, and is 0 if the SNR falls below `snr_min_db`.
        """
        snr_db = self.snr_db - fade_db
        share = np.log1p(10 ** (snr_db / 10)) / np.log1p(10 ** (self.snr_db / 10))
        return np.where(snr_db >= self.snr_min_db, share, 0.0)


class SlantPath(NamedTuple):
    """Geometry of ground links: the station's latitude and altitude, and the satellite's elevation.

    Each field is a scalar or an array, and all arrays have the same shape.
    """

    latitude_deg: Any
    altitude_km: Any
    elevation_deg: Any


def rain_height_km(latitude_deg: Any) -> FloatArray:
    """Return the rain height (the 0 °C isotherm) at a latitude.

    This uses the formula of ITU-R P.839-2, which unlike later revisions needs no map data.
    """
    north = 5 - 0.075 * (latitude_deg - 23)
    south = 5 + 0.1 * (latitude_deg + 21)
    return np.asarray(np.clip(np.minimum(north, south), 0, 5))


class _Fit(NamedTuple):
    """A curve fit from ITU-R P.838-3: a sum of Gaussians (a, b, c) plus a line, in log10(GHz)."""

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
"""ITU-R P.838-3 fit of log10 of the attenuation coefficient k, for horizontal polarisation."""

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
"""ITU-R P.838-3 fit of log10 of the attenuation coefficient k, for vertical polarisation."""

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
"""ITU-R P.838-3 fit of the attenuation exponent alpha, for horizontal polarisation."""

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
"""ITU-R P.838-3 fit of the attenuation exponent alpha, for vertical polarisation."""


def specific_attenuation_db_km(
    rate_mm_h: Any, frequency_ghz: float, elevation_deg: Any, tilt_deg: float
) -> FloatArray:
    """Return the attenuation per km of rain, `k * rate**alpha` (ITU-R P.838-3, equations
    1 to 5).
    """
    k_h = 10 ** _LOG_K_HORIZONTAL.at(frequency_ghz)
    k_v = 10 ** _LOG_K_VERTICAL.at(frequency_ghz)
    h = k_h * _ALPHA_HORIZONTAL.at(frequency_ghz)
    v = k_v * _ALPHA_VERTICAL.at(frequency_ghz)
    lean = np.cos(np.radians(elevation_deg)) ** 2 * np.cos(np.radians(2 * tilt_deg))
    k = (k_h + k_v + (k_h - k_v) * lean) / 2
    return np.asarray(k * rate_mm_h ** ((h + v + (h - v) * lean) / (2 * k)))


def parse_rain(texts: Iterable[str] | None) -> Rain | None:
    """Build a `Rain` from the values of `--rain` options, or return None if there are none.

    Each value is a rain rate in mm/h (`42`), a climatic zone (`K`), the rate at one station
    (`London=25`) or a setting (`percent=0.1`).

    Raises:
        InputError: "bad-rain" if a value is invalid, or settings are given without a rain rate.
    """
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
