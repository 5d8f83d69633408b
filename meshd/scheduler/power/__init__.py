"""The power and thermal budget of a satellite: sunlight, battery and radiator.

Start with `supply.py`, the interface that a node consults before it runs a shard. `solar_supply.py`
implements it for a satellite. It uses the physics in `energy_model.py`, the hardware parameters in
`spacecraft.py`, the state at startup from `starting_state.py` and the eclipse times from
`sunlight.py`. `forecast.py` predicts the reports of a node that has no work.
"""
