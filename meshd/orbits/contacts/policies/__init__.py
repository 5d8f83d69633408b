"""The link selection policies, which decide which of the visible pairs of sites get a link.

For lasers, `plus_grid.py` has fixed pairs and is the simplest place to start. `fitted.py` selects
long-lived pairs, `nearest.py` selects short-lived pairs of nearby satellites, and `own.py` calls a
user-defined function. `kept.py` keeps the pairs of `fitted` and `nearest` through an update.
`ground.py` selects the satellites that ground stations link to.
"""
