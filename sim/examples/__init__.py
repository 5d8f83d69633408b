"""Short programs that drive a simulated mesh. Run one with `python -m sim.examples.NAME`."""
