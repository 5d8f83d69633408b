"""The parts of `sim.pytest_plugin` that record what a test does, and that run it once more."""
