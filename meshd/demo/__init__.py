"""The scenarios of `meshd demo`, which run many real daemons in one process on real orbits.

`constellation` runs 66 satellites and six cities. It shows that the planned links come up, that a
packet from London to Sydney takes the predicted time, and that a job still delivers every result
when one of its satellites is killed.

`million` (`meshd demo --constellation spacex-odc`) does the same among a million satellites, with
daemons only at the sites that `corridor` chooses along one path.

`region` (`meshd demo --region London`) runs a service over a city with the clock at 60 times real
time. It shows that each satellite hands the service's state over to the next one.

`served_models` demonstrates model serving across handovers and a satellite failure.

`training` (`meshd demo --train`) trains a model on 16 satellites, one of which is killed.

`fleet` starts and kills the daemons. Tests and the simulator use it too.
"""
