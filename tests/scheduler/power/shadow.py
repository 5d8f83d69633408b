"""A sunlight profile for tests of nodes that run on their batteries."""

from meshd.orbits.sunlight import SunlightProfile

NEVER_SUNLIT = SunlightProfile((), (0.0,))
"""The sunlight profile of a site that is always in shadow."""
