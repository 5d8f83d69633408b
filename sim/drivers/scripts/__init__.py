"""The code that steps a mesh of any driver: timelines, experiment scripts and `Simulation`."""
