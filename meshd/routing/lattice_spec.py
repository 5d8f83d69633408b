"""The description of a lattice that a node's configuration and its recordings hold."""

from dataclasses import dataclass
from functools import cached_property

from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.lattice import Lattice
from meshd.orbits.sky.sky import Sky, sky_from_shells
from meshd.orbits.sky.stations import GroundStation
from meshd.orbits.sky.walker import Shell


@dataclass(frozen=True)
class LatticeSpec:
    """The few kilobytes of plain data from which a `Lattice` is built.

    Give all nodes of a process the same instance, so that they share one lattice.
    """

    shells: tuple[Shell, ...]
    stations: tuple[GroundStation, ...]
    policy: LinkPolicy

    @classmethod
    def of(cls, sky: Sky, policy: LinkPolicy) -> LatticeSpec | None:
        """Describe a constellation's lattice, or return None unless the policy is `lattice`."""
        return cls(sky.shells, sky.stations, policy) if policy.isl == "lattice" else None

    @cached_property
    def lattice(self) -> Lattice:
        """The lattice, which is built on first use."""
        return Lattice.from_sky(sky_from_shells(self.shells, self.stations), self.policy)
