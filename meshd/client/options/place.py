"""The options that describe a place on the ground, which may move."""

from typing import Annotated

from meshd.base.options import Option

EVERYWHERE = "everywhere"
"""Value of `--region` that confines work to no place."""

PLACE_HELP = (
    "A continent, an ocean, a country, sunlit, a GeoJSON file, a city, or LAT,LON such as "
    "50.1,-20.3 or 33.9S,18.4E."
)
"""Help text shared by the PLACE argument and the `--region` option."""

Radius = Annotated[
    float,
    Option(
        "--radius-km",
        sets="placement.region.radius_km",
        help="Distance from the point or the outline that counts as inside, in km.",
    ),
]
Speed = Annotated[
    float,
    Option(
        "--speed-km-h",
        sets="placement.region.speed_km_h",
        help="Speed of a moving place, such as a ship, in km/h.",
    ),
]
Heading = Annotated[
    float,
    Option(
        "--heading-deg",
        sets="placement.region.heading_deg",
        help="Heading of a moving place, in degrees clockwise from north.",
    ),
]
