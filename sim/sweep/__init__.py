"""Parameter sweeps: many runs of one scenario, with statistics on whether they differ.

A sweep's folder contains `sweep.json` (scenario, driver, values and seeds), one folder per run
(such as `link.loss=0.1/seed-3`), and three summaries: `summary.json`, `sweep.csv` with a row per
run and metric, and `report.html`. `run_sweep` in `runner.py` executes only the runs that are
missing, `folder.py` lets many processes share one folder, and `failures.py` records the runs that
ended with an error. The package `sizing` searches a sweep's settings for the smallest fleet.
"""
