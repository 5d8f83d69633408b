"""The drivers `full` and `real`, which run whole daemons in simulated or in real time."""
