"""Capacity planning: finds the smallest fleet that completes a share of a scenario's jobs on time.

`grid.py` turns `--vary` arguments into candidates, and `search.py` runs them as sweeps. `bound.py`
rules out candidates that have too few slots. `verdicts.py` judges the runs, `picture.py` draws the
result, and `chosen.py` writes the scenario of the smallest fleet.
"""
