"""Fault injection for simulated meshes.

Adding a fault takes four steps. Define its action in sim/scenario/actions. Implement it in
`FaultInjector` (injector.py), and record any guarantees that it breaks in `Host.waived`. Add a
random generator for it to `FAULTS` (registry.py). Finally, add a planted bug that the fault
uncovers to tests/mutants. `ActiveFaults` (overlaps.py) decides what happens when faults overlap.
"""
