"""How pairs share a network: max-min fairly, or for the greatest sum by a linear program."""

from __future__ import annotations

import warnings

import numpy as np
from scipy.optimize import OptimizeWarning, linprog
from scipy.sparse import csr_array, hstack, vstack

from meshd.contacts.trajectory import FloatArray, IntArray
from protocols.errors import InputError
from sim.research.network import Network, PathSet

FULL = 1 - 1e-6
"""A link is full, and a demand met, from this share on."""

NEARLY_FULL = 0.8

ARC_FLOWS_MAX = 200_000
"""Sources times arcs, for the optimum over all links."""


def max_min_fair(network: Network, paths: PathSet, demand_bps: FloatArray) -> FloatArray:
    """The rate of each path, such that none can get more unless one that has no more gets less.

    Progressive filling (Bertsekas and Gallager, Data Networks, 6.5.2), with a pair's demand as one
    more link of its paths. A round settles every link that offers its paths less than any other of
    their links does, so there are tens of rounds, not one for each link.
    """
    uses, left = _constraints(network, paths, demand_bps)
    rate = np.zeros(paths.pair.size)
    rising = np.arange(paths.pair.size)
    while rising.size:
        users = np.bincount(uses.indices, minlength=left.size)
        offer = np.maximum(left, 0) / np.maximum(users, 1)
        offers = offer[uses.indices]
        least = np.minimum.reduceat(offers, uses.indptr[:-1])
        is_least = offers <= np.repeat(least, np.diff(uses.indptr)) * (1 + 1e-12)
        is_bottleneck = np.bincount(uses.indices[is_least], minlength=left.size) == users
        settled = np.logical_or.reduceat(is_bottleneck[uses.indices], uses.indptr[:-1])
        rate[rising[settled]] = least[settled]
        left -= uses.T @ np.where(settled, least, 0)
        rising = rising[~settled]
        uses = uses[~settled]
    return rate


def optimum_over_paths(network: Network, paths: PathSet, demand_bps: FloatArray) -> FloatArray:
    """The rate of each path for the greatest sum, with no pair above its demand.

    Each laser ties many pairs together, which slows the solver tenfold, and few are full. So the
    program begins with the links that fair flows nearly fill, and gains more until none overflows.
    """
    if paths.pair.size == 0:
        return np.zeros(0)
    uses, limit = _constraints(network, paths, demand_bps)
    most = np.minimum.reduceat(limit[uses.indices], uses.indptr[:-1])
    users = uses.T.tocsr()
    unit = float(most.max())
    bounds = np.stack([np.zeros(most.size), most / unit], axis=1)
    can_bind = users @ most > limit
    counts = np.concatenate([network.is_ground_link, np.ones(demand_bps.size, bool)])
    rate = max_min_fair(network, paths, demand_bps)
    while True:
        counts = can_bind & (counts | (users @ rate > NEARLY_FULL * limit))
        rows = {"A_ub": users[counts], "b_ub": limit[counts] / unit}
        rate = unit * _solve(-np.ones(most.size), bounds=bounds, **rows)
        if (FULL * (users @ rate) <= limit)[can_bind & ~counts].all():
            return rate


def optimum_by_pair(
    network: Network, paths: PathSet, demand_bps: FloatArray, mirror: IntArray | None = None
) -> FloatArray:
    """`optimum_over_paths`, summed by pair.

    `mirror` has for each pair one with the same demand and its paths backwards. Then some optimum
    is the same both ways, and a program of half the size finds it.
    """
    pairs = np.arange(demand_bps.size)
    if mirror is not None:
        back = network.arcs_between(network.head, network.tail)
        as_one = _incidence(np.minimum(back, np.arange(back.size)), back.size).T
        one_way = (pairs < mirror)[paths.pair]
        paths = PathSet(paths.pair[one_way], csr_array(paths.arcs[one_way] @ as_one))
        pairs = np.minimum(pairs, mirror)
    rates = optimum_over_paths(network, paths, demand_bps)
    return np.bincount(paths.pair, rates, demand_bps.size).astype(np.float64)[pairs]


def _constraints(
    network: Network, paths: PathSet, demand_bps: FloatArray
) -> tuple[csr_array, FloatArray]:
    """(paths, arcs and pairs): 1 where a path counts against a capacity or demand; and those."""
    of_pair = _incidence(paths.pair, demand_bps.size).T
    uses = hstack([paths.arcs, of_pair], format="csr")
    return uses, np.concatenate([network.capacity_bps, demand_bps])


def optimum_over_links(
    network: Network, sources: IntArray, targets: IntArray, demand_bps: FloatArray
) -> FloatArray:
    """The rate of each pair for the greatest sum over any paths: a flow on each arc by source.

    Raises InputError "study-too-large".
    """
    origins, origin_of = np.unique(sources, return_inverse=True)
    sites = network.ground.size
    arcs = network.tail.size
    if origins.size * arcs > ARC_FLOWS_MAX:
        message = (
            f"the optimum over all links has {origins.size:,} sources times {arcs:,} arcs, at most "
            f"{ARC_FLOWS_MAX:,}: take fewer cities or satellites, or --optimum paths"
        )
        raise InputError("study-too-large", message)
    origin, arc = np.nonzero(~network.ground[network.tail] | (network.tail == origins[:, None]))

    def outflow(of: IntArray, tails: IntArray, heads: IntArray) -> csr_array:
        rows = origins.size * sites
        return _incidence(of * sites + tails, rows) - _incidence(of * sites + heads, rows)

    flows = outflow(origin, network.tail[arc], network.head[arc])
    unit = float(network.capacity_bps.max(initial=1.0))
    most = np.concatenate([network.capacity_bps[arc], demand_bps]) / unit
    solution = _solve(
        np.concatenate([np.zeros(arc.size), -np.ones(demand_bps.size)]),
        bounds=np.stack([np.zeros(most.size), most], axis=1),
        A_ub=vstack([_incidence(arc, arcs).T, csr_array((demand_bps.size, arcs))]).T,
        b_ub=network.capacity_bps / unit,
        A_eq=hstack([flows, -outflow(origin_of, sources, targets)]),
        b_eq=np.zeros(origins.size * sites),
    )
    return unit * solution[arc.size :]


def _incidence(rows: IntArray, count: int) -> csr_array:
    """(count, len(rows)): column n has a 1 in `rows[n]`."""
    return csr_array((np.ones(rows.size), (rows, np.arange(rows.size))), shape=(count, rows.size))


def _solve(cost: FloatArray, **program: object) -> FloatArray:
    """By the interior-point method. Going on to a vertex takes twice as long, for the same sum."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", OptimizeWarning)  # that the option is passed on to HiGHS
        result = linprog(cost, method="highs-ipm", options={"run_crossover": "off"}, **program)
    if not result.success:  # without a vertex HiGHS cannot always confirm a degenerate optimum
        result = linprog(cost, method="highs", **program)
    assert result.success, result.message  # no flow at all is feasible, and all flows are bounded
    return np.asarray(np.maximum(result.x, 0))
