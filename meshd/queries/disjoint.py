"""Node-disjoint or link-disjoint paths, so that one failure breaks at most one of them.

The k paths have the lowest total cost of all such sets. They are found as a minimum-cost flow, by
successive shortest paths with potentials (Suurballe 1974; Ahuja, Magnanti and Orlin, Network Flows,
9.7). The best single path need not be among them, because two detours can be cheaper in total than
any pair that includes it.
"""

from heapq import heappop, heappush
from typing import Literal, TypeAlias

from meshd.orbits.contacts.plan import ContactPlan
from meshd.routing.shortest_path import DELAY, Objective, SnapshotRoute, light_times
from protocols.errors import InputError
from protocols.types import Instant

Apart: TypeAlias = Literal["nodes", "links"]
"""The kind of element that disjoint paths must not share: relay satellites or links."""

ALTERNATIVES_MAX = 64
"""Maximum number of disjoint paths in one query."""


def disjoint_routes(
    plan: ContactPlan,
    ends: tuple[int, int],
    at: Instant,
    k: int,
    apart: Apart = "nodes",
    objective: Objective = DELAY,
) -> list[SnapshotRoute]:
    """Return up to `k` disjoint routes over the links that are open at `at`, cheapest first.

    Fewer routes are returned if `k` do not exist.

    Args:
        ends: The source and target sites.
        apart: "nodes" if the routes may share no relay, "links" if they may share no link.

    Raises:
        InputError: "bad-count" if `k` is not between 1 and 64, or both ends are the same site.
    """
    if not 1 <= k <= ALTERNATIVES_MAX or ends[0] == ends[1]:
        message = f"--paths must be between 1 and {ALTERNATIVES_MAX}, and the two sites must differ"
        raise InputError("bad-count", message)
    flow = _Flow(2 * plan.n_sites)
    _add_links(flow, plan, ends, at, apart, objective)
    for _ in range(k):
        if not flow.augment(2 * ends[0] + 1, 2 * ends[1]):
            break
    routes = []
    for path in flow.paths(2 * ends[0] + 1, 2 * ends[1]):
        light = light_times(plan, path, at)
        route = SnapshotRoute(*ends, at, sum(light), path)
        routes.append((objective.path_cost(light), len(path), path, route))
    return [route for *_, route in sorted(routes, key=lambda row: row[:3])]


def _add_links(
    flow: _Flow,
    plan: ContactPlan,
    ends: tuple[int, int],
    at: Instant,
    apart: Apart,
    objective: Objective,
) -> None:
    """Add the sites and the open links to the flow network, using vertex splitting.

    Site `s` becomes an entry vertex `2s` and an exit vertex `2s + 1`. The capacity of the arc
    between them limits how many paths may cross the site. Each link leads from an exit to an entry.
    """
    for site, relays in enumerate(plan.relays):
        if relays and site not in ends:
            flow.add(2 * site, 2 * site + 1, 0, 1 if apart == "nodes" else ALTERNATIVES_MAX)
    for a, b in dict.fromkeys((int(plan.a[row]), int(plan.b[row])) for row in plan.open_rows(at)):
        if all(plan.relays[site] or site in ends for site in (a, b)):
            cost = objective.whole_cost(plan.light_time_ns(a, b, at))
            for tail, head in ((a, b), (b, a)):
                if plan.is_symmetric or plan.open_contact(tail, head, at):
                    flow.add(2 * tail + 1, 2 * head, cost, 1)


class _Flow:
    """The residual network of a minimum-cost flow. Arc `n ^ 1` is the reverse of arc `n`."""

    def __init__(self, vertices: int) -> None:
        self.out: list[list[int]] = [[] for _ in range(vertices)]
        self.head: list[int] = []
        self.cost: list[int] = []
        self.capacity: list[int] = []
        self.potential = [0] * vertices

    def add(self, tail: int, head: int, cost: int, capacity: int) -> None:
        """Add an arc, and its reverse, which has no capacity until the arc is used."""
        self.out[tail].append(len(self.head))
        self.out[head].append(len(self.head) + 1)
        self.head += (head, tail)
        self.cost += (cost, -cost)
        self.capacity += (capacity, 0)

    def augment(self, source: int, target: int) -> bool:
        """Send one more unit of flow along the cheapest path. Return False if no path is left."""
        distances = {source: 0}
        arc_to: dict[int, int] = {}
        settled: set[int] = set()
        heap = [(0, source)]
        while heap:
            distance, vertex = heappop(heap)
            if vertex in settled:
                continue
            settled.add(vertex)
            if vertex == target:
                break
            for arc in self.out[vertex]:
                head = self.head[arc]
                if not self.capacity[arc] or head in settled:
                    continue
                reduced = self.cost[arc] + self.potential[vertex] - self.potential[head]
                if head not in distances or distance + reduced < distances[head]:
                    distances[head] = distance + reduced
                    arc_to[head] = arc
                    heappush(heap, (distance + reduced, head))
        if target not in settled:
            return False
        # The search stopped at the target, so the distances of farther vertices are capped there.
        farthest = distances[target]
        for vertex, base in enumerate(self.potential):
            self.potential[vertex] = base + min(distances.get(vertex, farthest), farthest)
        vertex = target
        while vertex != source:
            arc = arc_to[vertex]
            self.capacity[arc] -= 1
            self.capacity[arc ^ 1] += 1
            vertex = self.head[arc ^ 1]
        return True

    def paths(self, source: int, target: int) -> list[tuple[int, ...]]:
        """Decompose the flow into paths of sites, one per unit. This consumes the flow."""
        paths: list[tuple[int, ...]] = []
        while True:
            vertex = source
            sites = [source // 2]
            while vertex != target:
                used = (n for n in self.out[vertex] if n % 2 == 0 and self.capacity[n ^ 1])
                arc = next(used, None)
                if arc is None:
                    return paths
                self.capacity[arc ^ 1] -= 1
                vertex = self.head[arc]
                if vertex % 2 == 0:
                    sites.append(vertex // 2)
            paths.append(tuple(sites))
