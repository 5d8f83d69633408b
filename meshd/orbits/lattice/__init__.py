"""The link policy `lattice`: links by arithmetic and paths on demand, without a contact plan.

A contact plan grows with the constellation, and a lattice does not: it holds a few numbers for each
Walker shell, from which it computes the links of any site at any time. `docs/design/million.md`
explains the rule. Sites are numbered as in `Sky`: satellites shell by shell and plane by plane,
followed by ground stations. Links change only at whole seconds, so both ends of a link, its
contacts and the search always agree.

    lattice = Lattice.from_sky(sky, policy)    # policy.isl == "lattice"; immutable and shareable
    lattice.n_sites, lattice.n_satellites, lattice.shells, lattice.first_sites
    lattice.name_of(site), lattice.index_of(name)
    lattice.address_of(site)                   # Address(shell, plane, slot), counted from 0
    lattice.site_at(shell, plane, slot)
    lattice.is_station(site), lattice.is_relay(site)
    lattice.positions(sites, at)               # (len(sites), 3), inertial, in km
    lattice.light_time_ns(a, b, at)
    lattice.laser_peers(satellites, at)        # (len(satellites), 4), with -1 for an idle terminal
    lattice.access_satellites(station, at)     # the satellites that a station may use
    lattice.peers_of(site, at)                 # all links of one site: lasers and ground links
    lattice.contacts_of(site, start, end)      # `Contact` records, as in a contact plan
    lattice.path_until(sites, at, end)         # when the first link of a path ends

    finder = PathFinder(lattice)               # owns the memory of a search; one for each thread
    path = finder.find(source, target, at, Avoid(sites=..., links=..., alive=...))
    path.sites, path.delay_ns, path.until, path.settled    # `sites` is empty if there is no path

The inner loops in `kernels` release the GIL. They are compiled at first use, so a process that has
deadlines calls `meshd.host.adapters.compiler.compile_lattice_kernels` beforehand.
"""

from meshd.orbits.lattice.lattice import Address, Lattice
from meshd.orbits.lattice.search import Avoid, LatticePath, PathFinder

__all__ = ["Address", "Avoid", "Lattice", "LatticePath", "PathFinder"]
