"""The positions of satellites, and the links that they can have.

`sky` propagates orbits, and `contacts` turns them into a contact plan. `lattice` computes the links
of a constellation that is too large for a plan. `kernels` holds the compiled inner loops.
"""
