"""Presets that reproduce the three constellations and 100 cities of the Hypatia simulator.

Hypatia's generator (satgenpy, MIT licence) writes elements with four decimals, so its positions
depend on that rounding. This module generates the same TLE text and parses it back. The epoch is
2000-01-01T00:00:00Z. With P planes of S satellites, satellite n of plane p is node p * S + n, and
city g is node P * S + g.

The `hypatia:` presets use Hypatia's rule for ground links: a station links to every satellite
within a maximum range, which is computed for a flat Earth. At Telesat's minimum elevation of 10
degrees that range is 5,845 km instead of the correct 2,792 km, so 65.4% of its ground links at the
epoch pass through the Earth. The `honest:` presets have the same satellites, laser links and
cities, but require the minimum elevation above the true horizon.
"""

import math
from dataclasses import dataclass
from functools import cache

from meshd.base.names import not_found
from meshd.orbits.sky.elements import Catalog
from meshd.orbits.sky.formats.hypatia import HypatiaFolder
from meshd.orbits.sky.formats.tle import circle_lines, parse_tle
from meshd.orbits.sky.stations import GroundStation
from meshd.orbits.sky.timescale import calendar_instant

HYPATIA_EPOCH = calendar_instant(2000, 1, 1)
"""The epoch of the orbital elements in every Hypatia preset."""

_EARTH_RADIUS_KM = 6_378.135
"""The Earth's equatorial radius in WGS-72, which Hypatia uses."""

_GRAZING_KM = 80.0
"""The lowest altitude at which Hypatia lets a laser beam pass over the Earth."""


@dataclass(frozen=True, slots=True)
class HypatiaShell:
    """Parameters of one of the three shells in Hypatia's paper (Kassing et al., IMC 2020)."""

    title: str
    planes: int
    slots: int
    altitude_km: float
    inclination_deg: float
    mean_motion_rev_day: float
    min_elevation_deg: float
    cone_km: float | None = None
    """Radius of a satellite's footprint on a flat Earth; None derives it from the elevation."""

    @property
    def total(self) -> int:
        return self.planes * self.slots

    @property
    def ground_range_max_km(self) -> float:
        """The maximum ground link length: the distance to the edge of the flat-Earth footprint."""
        cone = self.cone_km
        if cone is None:
            cone = self.altitude_km / math.tan(math.radians(self.min_elevation_deg))
        return math.hypot(cone, self.altitude_km)

    @property
    def isl_range_max_km(self) -> float:
        """The maximum laser link length, at which the beam passes 80 km above the Earth."""
        radius = _EARTH_RADIUS_KM + self.altitude_km
        return 2 * math.sqrt(radius**2 - (_EARTH_RADIUS_KM + _GRAZING_KM) ** 2)


HYPATIA_SHELLS: dict[str, HypatiaShell] = {
    "kuiper_630": HypatiaShell("Kuiper-630", 34, 34, 630.0, 51.9, 14.80, 30.0),
    "starlink_550": HypatiaShell("Starlink-550", 72, 22, 550.0, 53.0, 15.19, 25.0, 940.7),
    "telesat_1015": HypatiaShell("Telesat-1015", 27, 13, 1015.0, 98.98, 13.66, 10.0),
}
"""Hypatia's three shells, keyed by preset name without the prefix."""

HYPATIA_RULES = ("hypatia:", "honest:")
"""Prefixes of preset names: `hypatia:` limits ground links by range, `honest:` by elevation."""

HYPATIA_PRESETS: dict[str, HypatiaShell] = {
    rule + name: shell for rule in HYPATIA_RULES for name, shell in HYPATIA_SHELLS.items()
}
"""The shell of each Hypatia preset, keyed by its full name, such as `honest:kuiper_630`."""


def preset_folder(name: str) -> HypatiaFolder:
    """Return the contents of the folder that Hypatia would generate for a preset.

    For an `honest:` preset the folder has no maximum ground link length, so only the minimum
    elevation applies.

    Raises:
        NotFound: "unknown-constellation" if `name` is not in `HYPATIA_PRESETS`; the message
            suggests similar names.
    """
    shell = HYPATIA_PRESETS.get(name)
    if shell is None:
        raise not_found("unknown-constellation", "constellation", name, HYPATIA_PRESETS)
    limits = [("max_isl_length_m", shell.isl_range_max_km * 1e3)]
    if name.startswith("hypatia:"):
        limits.insert(0, ("max_gsl_length_m", shell.ground_range_max_km * 1e3))
    return HypatiaFolder(
        catalog=_catalog(shell),
        planes=shell.planes,
        slots=shell.slots,
        stations=hypatia_stations(),
        isls=tuple(hypatia_plus_grid(shell.planes, shell.slots)),
        limits=tuple(limits),
        min_elevation_deg=shell.min_elevation_deg,
    )


def hypatia_stations() -> tuple[GroundStation, ...]:
    """Return Hypatia's 100 cities as ground stations at sea level, in Hypatia's order."""
    return tuple(GroundStation(*row) for row in HYPATIA_CITIES)


def hypatia_plus_grid(planes: int, slots: int) -> list[tuple[int, int]]:
    """Return the pairs of satellites that Hypatia's +Grid topology links.

    Each satellite links to the next one in its plane and to the same slot in the next plane. The
    last plane links to the first, even if the two travel in opposite directions.
    """
    pairs = []
    for plane in range(planes):
        for slot in range(slots):
            here = plane * slots + slot
            ahead = plane * slots + (slot + 1) % slots
            beside = (plane + 1) % planes * slots + slot
            pairs += [_ordered(here, ahead), _ordered(here, beside)]
    return pairs


def shell_tle(shell: HypatiaShell) -> str:
    """Return the shell's TLE text exactly as satgenpy writes it, without the header line."""
    lines = []
    for node in range(shell.total):
        plane, slot = divmod(node, shell.slots)
        stagger = 360.0 / (shell.slots * 2.0) if plane % 2 else 0.0
        angles = (plane * 360.0 / shell.planes, stagger + slot * 360 / shell.slots)
        orbit = (shell.inclination_deg, *angles, shell.mean_motion_rev_day)
        lines.append(f"{shell.title} {node}")
        lines += circle_lines(node + 1, "00000ABC", "00001.00000000", *orbit)
    return "\n".join(lines) + "\n"


@cache
def _catalog(shell: HypatiaShell) -> Catalog:
    return parse_tle(shell_tle(shell))


def _ordered(a: int, b: int) -> tuple[int, int]:
    return (a, b) if a < b else (b, a)


HYPATIA_CITIES: tuple[tuple[str, float, float], ...] = (
    ("Tokyo", 35.6895, 139.69171),
    ("Delhi", 28.66667, 77.21667),
    ("Shanghai", 31.22222, 121.45806),
    ("São-Paulo", -23.5475, -46.63611),
    ("Mumbai-(Bombay)", 19.073975, 72.880838),
    ("Ciudad-de-México-(Mexico-City)", 19.427318, -99.141869),
    ("Beijing", 39.9075, 116.39723),
    ("Kinki-M.M.A.-(Osaka)", 34.675834, 135.553823),
    ("Al-Qahirah-(Cairo)", 30.039173, 31.239411),
    ("New-York-Newark", 40.717042, -74.003663),
    ("Dhaka", 23.7104, 90.40744),
    ("Karachi", 24.9056, 67.0822),
    ("Buenos-Aires", -34.605083, -58.400368),
    ("Kolkata-(Calcutta)", 22.533455, 88.356045),
    ("Istanbul", 41.0138, 28.9497),
    ("Chongqing", 29.56278, 106.55278),
    ("Lagos", 6.45306, 3.39583),
    ("Manila", 14.6042, 120.9822),
    ("Rio-de-Janeiro", -22.90278, -43.2075),
    ("Guangzhou--Guangdong", 23.125457, 113.257374),
    ("Los-Angeles-Long-Beach-Santa-Ana", 34.031656, -118.241716),
    ("Moskva-(Moscow)", 55.754996, 37.621849),
    ("Kinshasa", -4.32758, 15.31357),
    ("Tianjin", 39.108842, 117.18862),
    ("Paris", 48.85341, 2.3488),
    ("Shenzhen", 22.541487, 114.063427),
    ("Jakarta", -6.211831, 106.841646),
    ("London", 51.50853, -0.12574),
    ("Bangalore", 12.97194, 77.59369),
    ("Lima", -12.04318, -77.02824),
    ("Chennai-(Madras)", 13.053091, 80.24875),
    ("Seoul", 37.56826, 126.97783),
    ("Bogotá", 4.60971, -74.08175),
    ("Chukyo-M.M.A.-(Nagoya)", 35.18147, 136.90641),
    ("Johannesburg", -26.20227, 28.04363),
    ("Krung-Thep-(Bangkok)", 13.721964, 100.525248),
    ("Hyderabad", 17.37528, 78.47444),
    ("Chicago", 41.85003, -87.65005),
    ("Lahore", 31.5497222, 74.3436111),
    ("Tehran", 35.69439, 51.42151),
    ("Wuhan", 30.58333, 114.26667),
    ("Chengdu", 30.66667, 104.06667),
    ("Dongguan", 23.02116, 113.741411),
    ("Nanjing--Jiangsu", 32.048183, 118.789812),
    ("Ahmadabad", 23.03333, 72.61667),
    ("Hong-Kong", 22.279588, 114.188697),
    ("Thành-Pho-Ho-Chí-Minh-(Ho-Chi-Minh-City)", 10.75, 106.66667),
    ("Foshan", 23.022778, 113.119953),
    ("Kuala-Lumpur", 3.1412, 101.68653),
    ("Baghdad", 33.34058, 44.40088),
    ("Santiago", -33.45694, -70.64827),
    ("Hangzhou", 30.29365, 120.16142),
    ("Ar-Riyadh-(Riyadh)", 24.690466, 46.709566),
    ("Shenyang", 41.79222, 123.43278),
    ("Madrid", 40.4165, -3.70256),
    ("Xi'an--Shaanxi", 34.289413, 108.940242),
    ("Toronto", 43.70011, -79.4163),
    ("Miami", 25.789097, -80.204044),
    ("Pune-(Poona)", 18.516057, 73.861578),
    ("Belo-Horizonte", -19.92083, -43.93778),
    ("Dallas-Fort-Worth", 32.72541, -97.32085),
    ("Surat", 21.16667, 72.83333),
    ("Houston", 29.7601927, -95.3693896),
    ("Singapore", 1.28967, 103.85007),
    ("Philadelphia", 39.95234, -75.16379),
    ("Kitakyushu-Fukuoka-M.M.A.", 33.6064, 130.4181),
    ("Luanda", -8.83682, 13.23432),
    ("Suzhou--Jiangsu", 31.302068, 120.585259),
    ("Haerbin", 45.756325, 126.646688),
    ("Barcelona", 41.38879, 2.15899),
    ("Atlanta", 33.76, -84.4),
    ("Al-Khartum-(Khartoum)", 15.55177, 32.53241),
    ("Dar-es-Salaam", -6.82349, 39.26951),
    ("Sankt-Peterburg-(Saint-Petersburg)", 59.929858, 30.326228),
    ("Washington--D.C.", 38.89511, -77.03637),
    ("Abidjan", 5.345339, -4.026789),
    ("Guadalajara", 20.66667, -103.33333),
    ("Yangon", 16.80528, 96.15611),
    ("Al-Iskandariyah-(Alexandria)", 31.192471, 29.904596),
    ("Ankara", 39.91987, 32.85427),
    ("Kabul", 34.528887, 69.17246),
    ("Qingdao", 36.09861, 120.37194),
    ("Chittagong", 22.33306, 91.83639),
    ("Monterrey", 25.66667, -100.31667),
    ("Sydney", -33.86785, 151.20732),
    ("Dalian", 38.913811, 121.602322),
    ("Xiamen", 24.47979, 118.08187),
    ("Zhengzhou", 34.75778, 113.64861),
    ("Boston", 42.347919, -71.06453),
    ("Melbourne", -37.814, 144.96332),
    ("Brasília", -15.77972, -47.92972),
    ("Jiddah", 21.51694, 39.21917),
    ("Phoenix-Mesa", 33.449454, -112.074743),
    ("Ji'nan--Shandong", 36.676721, 116.997142),
    ("Montréal", 45.50884, -73.58781),
    ("Shantou", 23.36814, 116.71479),
    ("Nairobi", -1.28333, 36.81667),
    ("Medellín", 6.25184, -75.56359),
    ("Fortaleza", -3.74117, -38.543575),
    ("Kunming", 25.03889, 102.71833),
)
"""The 100 most populous cities as (name, latitude, longitude), in degrees north and east.

Names, coordinates and order are those of Hypatia's
`ground_stations_cities_sorted_by_estimated_2025_pop` (from GeoNames and UN estimates), so entry g
is Hypatia's ground station g.
"""
