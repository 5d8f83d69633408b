"""Scenario keys for small workloads, and the drivers that run them."""

import pytest

DRIVERS = [
    "heap",
    pytest.param("full", marks=pytest.mark.long),
    pytest.param("real", marks=[pytest.mark.long, pytest.mark.extended]),
]
PAIR = {"members": ["a", "b"], "contacts": [], "cables": [{"between": ["a", "b"]}]}
THIN = PAIR | {"cables": [{"between": ["a", "b"], "rate_bps": 8e6}]}
"""Two nodes on a cable that carries a megabyte each second."""

JOB = {"from": "a", "to": "a", "shards": 1, "estimate_s": 1.0, "at": "2s"}
