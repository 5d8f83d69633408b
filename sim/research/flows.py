"""Allocation of link capacity to flows: max-min fairness, and maximum total throughput.

The throughput optimum is a multi-commodity flow problem, solved as a linear program by HiGHS.
"""

import warnings

import numpy as np
from scipy.optimize import OptimizeWarning, linprog
from scipy.sparse import csr_array, hstack, vstack

from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from protocols.errors import InputError
from sim.research.network import Network, PathSet

FULL = 1 - 1e-6
"""Fraction of a link's capacity, or of a demand, at which it counts as saturated or met."""

NEARLY_FULL = 0.8
"""Utilisation above which a link's capacity constraint is added to the linear program."""

ARC_FLOWS_MAX = 200_000
"""Maximum size of the linear program for `--optimum links`, as sources times directed links."""


def max_min_fair(network: Network, paths: PathSet, demand_bps: FloatArray) -> FloatArray:
    """Return the max-min fair rate of each path, in bit/s.

    In a max-min fair allocation, no path's rate can be raised without lowering that of a path with
    an equal or lower rate. The algorithm is progressive filling (Bertsekas and Gallager, Data
    Networks, 6.5.2), in which a pair's demand acts as an extra link shared by the pair's paths.
    Each round fixes every link that is the tightest constraint for all of its paths, so it takes
    tens of rounds instead of one round per link.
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
    """Return the rate of each path, in bit/s, that maximises total throughput.

    No link exceeds its capacity and no pair exceeds its demand. Each laser link couples many pairs,
    which slows the solver tenfold, yet few of them are saturated. Constraints are therefore
    generated lazily: the program starts with ground links, demands and the laser links that max-min
    fair flows nearly fill, and links are added until the solution overloads none.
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
    """Return the rate of each pair, in bit/s, that maximises total throughput over `paths`.

    Args:
        mirror: The index of each pair's reverse pair, if both have the same demand and use the same
            paths in opposite directions. A symmetric optimum then exists, and a linear program of
            half the size finds it.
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
    """Return the constraint matrix of the paths and the limit of each constraint in bit/s.

    The matrix has a row per path, and a column per arc followed by a column per pair. An entry is 1
    if the path counts against that arc's capacity or that pair's demand.
    """
    of_pair = _incidence(paths.pair, demand_bps.size).T
    uses = hstack([paths.arcs, of_pair], format="csr")
    return uses, np.concatenate([network.capacity_bps, demand_bps])


def optimum_over_links(
    network: Network, sources: IntArray, targets: IntArray, demand_bps: FloatArray
) -> FloatArray:
    """Return the rate of each pair, in bit/s, that maximises total throughput over any paths.

    The linear program has one flow variable for each combination of source and arc.

    Raises:
        InputError: "study-too-large" if sources times arcs exceeds `ARC_FLOWS_MAX`.
    """
    origins, origin_of = np.unique(sources, return_inverse=True)
    sites = network.ground.size
    arcs = network.tail.size
    if origins.size * arcs > ARC_FLOWS_MAX:
        message = (
            f"{origins.size:,} sources times {arcs:,} directed links exceed the limit of "
            f"{ARC_FLOWS_MAX:,} for --optimum links: use fewer cities or satellites, or "
            "--optimum paths"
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
    """Return a sparse matrix of shape (count, len(rows)) whose column n has a 1 in row
    `rows[n]`.
    """
    return csr_array((np.ones(rows.size), (rows, np.arange(rows.size))), shape=(count, rows.size))


def _solve(cost: FloatArray, **program: object) -> FloatArray:
    """Minimise a linear program with the interior-point method and return the solution.

    Crossover to a vertex solution is disabled, because it doubles the time and does not change the
    objective.
    """
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", OptimizeWarning)  # SciPy warns about `run_crossover`
        result = linprog(cost, method="highs-ipm", options={"run_crossover": "off"}, **program)
    if not result.success:  # HiGHS may need crossover to confirm a degenerate optimum
        result = linprog(cost, method="highs", **program)
    assert result.success, result.message  # zero flow is feasible and all flows are bounded
    return np.asarray(np.maximum(result.x, 0))
