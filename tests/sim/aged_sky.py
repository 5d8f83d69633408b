"""The sky for the tests of elements that are weeks old."""

from tests.orbits.contacts.polar_trains import sky_with, train

SKY = sky_with(train("s", 1, 0.0, 15.4))
"""One satellite, whose passes above 25 degrees last a little less than four minutes."""
