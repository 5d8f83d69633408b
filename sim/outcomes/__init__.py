"""The results of a simulation run, in records that are the same for every driver.

While a mesh runs, `OutcomeRecorder` (recorder.py) tracks its packets, letters and jobs, and
samples.py takes periodic measurements. At the end the driver returns an `Outcome` (outcome.py),
from which metrics, expectations, reports and sweeps are computed.
"""
