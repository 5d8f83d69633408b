"""Real daemons on loopback treat their passes as a forecast.

The satellites are in an equatorial orbit at 2,000 km, and pass over Quito for about 17 minutes in
every 140. The mission clock runs fast, and stands still while the daemons start.
"""
