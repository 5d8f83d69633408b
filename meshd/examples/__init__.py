"""The examples that ship with meshd: classifiers for handwritten digits and for file types."""

from pathlib import Path

DIGITS = Path(__file__).parent / "digits"
"""The directory of the digits example, with `digits.job.toml` and its model and data.

`train_digits.py` generates these files.
"""
