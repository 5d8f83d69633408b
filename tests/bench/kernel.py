"""Measures the event rate of the simulator's event loop, and of three alternative designs.

The nodes do almost nothing. Each node of a grid sends one message per second to one of its four
neighbours in turn, and the message arrives one light time later. That makes two events per node and
second. `python -m tests.bench.kernel FORM NODES` measures one design in this process and prints
JSON.
"""

import gc
import json
import math
import sys
import time
from heapq import heappop, heappush

import trio
import trio.testing
from rich.console import Console
from rich.table import Table

from protocols.types import SECOND, Duration, Instant
from sim.engine.event_queue import CalendarQueue
from sim.world import World
from tests.bench.measure import in_a_process, memory_peak_mb
from tests.sim.heap_queue import HeapQueue

FORMS = {
    "calendar": "World with its calendar queue, traced",
    "heap": "World with a binary heap, traced",
    "bare": "bare heapq loop, no trace",
    "trio": "a trio task for each node and message, no trace",
}
"""The label of each event loop design, keyed by its name on the command line."""

RUNS = 3
"""Number of runs of each design, each in a fresh process."""

EVENTS = 400_000
"""Number of events in a run, chosen so that it takes at most a few seconds."""

TRIO_EVENTS = 40_000
"""Number of events in a run of the much slower trio design."""

TRIO_NODES_MAX = 10_000
"""Largest number of nodes for which the trio design is measured."""


class Grid:
    """A torus of nodes, with the four neighbours of each and the message delay to them."""

    def __init__(self, nodes: int) -> None:
        self.nodes = nodes
        width = next(w for w in range(math.isqrt(nodes), 0, -1) if nodes % w == 0)
        length = nodes // width
        self.neighbours: list[tuple[tuple[int, Duration], ...]] = []
        for node in range(nodes):
            row = node // length * length
            column = node % length
            east = row + (column + 1) % length
            west = row + (column - 1) % length
            north = (node + length) % nodes
            south = (node - length) % nodes
            ends = (east, west, north, south)
            self.neighbours.append(tuple((end, _light_ns(node, end)) for end in ends))

    def first_ns(self, node: int) -> Instant:
        """Return the time of a node's first message. These times are spread over one second."""
        return node * 7_919 % self.nodes * SECOND // self.nodes


def _light_ns(a: int, b: int) -> Duration:
    """Return a symmetric, pseudorandom light time that corresponds to 1,000 to 5,000 km."""
    return 3_335_641 + (min(a, b) * 2_654_435_761 ^ max(a, b) * 40_503) % 13_342_564


class TrivialNode:
    """A node that only sends and counts messages, using the real event queue and trace."""

    __slots__ = ("count", "index", "received", "targets", "world")

    def __init__(self, world: World, index: int) -> None:
        self.world = world
        self.index = index
        self.count = 0
        self.received = 0
        self.targets: list[tuple[Duration, TrivialNode]] = []

    def wake(self) -> None:
        world = self.world
        index = self.index
        now = world.now
        push = world.queue.push
        self.count = count = self.count + 1
        world.trace.add_entry(now, index, 1, count)
        delay, to = self.targets[count & 3]
        push(now + delay, to.receive, (index, count))
        push(now + SECOND, self.wake, ())

    def receive(self, source: int, count: int) -> None:
        world = self.world
        self.received += 1
        world.trace.add_entry(world.now, self.index, 2, source)


def on_world(grid: Grid, seconds: float, queue: CalendarQueue | HeapQueue) -> str:
    """Simulate the grid in a `World`, and return the hash of its trace."""
    world = World(1, start=0, queue=queue)
    nodes = [TrivialNode(world, index) for index in range(grid.nodes)]
    for node in nodes:
        node.targets = [(delay, nodes[end]) for end, delay in grid.neighbours[node.index]]
        world.schedule(grid.first_ns(node.index), node.wake, ())
    _start_clock()
    world.run_for(round(seconds * SECOND))
    return world.trace.hash


def on_heapq(grid: Grid, seconds: float) -> str:
    """Simulate the grid with a minimal `heapq` loop, and return the number of messages received.

    This is the least that a simulator with a heap can cost: it has no objects and no trace.
    """
    counts = [0] * grid.nodes
    received = [0] * grid.nodes
    heap = [(grid.first_ns(node), node, node, -1) for node in range(grid.nodes)]
    heap.sort()
    sequence = grid.nodes
    end = round(seconds * SECOND)
    _start_clock()
    while heap[0][0] <= end:
        now, _, node, source = heappop(heap)
        if source >= 0:
            received[node] += 1
            continue
        counts[node] += 1
        to, delay = grid.neighbours[node][counts[node] & 3]
        heappush(heap, (now + delay, sequence, to, node))
        heappush(heap, (now + SECOND, sequence + 1, node, -1))
        sequence += 2
    return str(sum(received))


def on_trio(grid: Grid, seconds: float) -> str:
    """Simulate the grid as trio tasks on a mock clock, and return the messages received."""
    received = [0] * grid.nodes

    async def message(to: int, delay: Duration) -> None:
        await trio.sleep(delay / SECOND)
        received[to] += 1

    async def node(nursery: trio.Nursery, index: int) -> None:
        await trio.sleep(grid.first_ns(index) / SECOND)
        count = 0
        while True:
            count += 1
            nursery.start_soon(message, *grid.neighbours[index][count & 3])
            await trio.sleep(1)

    async def all_nodes() -> None:
        with trio.move_on_after(seconds):
            async with trio.open_nursery() as nursery:
                for index in range(grid.nodes):
                    nursery.start_soon(node, nursery, index)

    _start_clock()
    trio.run(all_nodes, clock=trio.testing.MockClock(autojump_threshold=0))
    return str(sum(received))


_started_s = 0.0


def _start_clock() -> None:
    """Start timing, and exempt the objects created so far from garbage collection."""
    global _started_s
    gc.collect()
    gc.freeze()
    _started_s = time.process_time()


def measure(form: str, nodes: int) -> dict[str, object]:
    """Run one design once, and return its events per CPU second, peak memory and result."""
    seconds = (TRIO_EVENTS if form == "trio" else EVENTS) / 2 / nodes
    grid = Grid(nodes)
    match form:
        case "bare":
            answer = on_heapq(grid, seconds)
        case "trio":
            answer = on_trio(grid, seconds)
        case _:
            answer = on_world(grid, seconds, HeapQueue() if form == "heap" else CalendarQueue())
    took = time.process_time() - _started_s
    return {"rate": 2 * nodes * seconds / took, "memory_mb": memory_peak_mb(), "answer": answer}


def show(console: Console) -> None:
    """Measure every design with 10,000 and 100,000 nodes, and print the rates."""
    table = Table("event loop", box=None)
    for title in ("nodes", "events/s, median", "events/s, best", "peak memory", "rate / bare loop"):
        table.add_column(title, justify="right", no_wrap=True)
    for nodes in (10_000, 100_000):
        forms = [form for form in FORMS if form != "trio" or nodes <= TRIO_NODES_MAX]
        runs_by_form = {f: [in_a_process("kernel", f, nodes) for _ in range(RUNS)] for f in forms}
        hashes = {run["answer"] for form in ("calendar", "heap") for run in runs_by_form[form]}
        assert len(hashes) == 1, "the calendar queue and the heap gave different traces"
        rates = {form: sorted(run["rate"] for run in runs) for form, runs in runs_by_form.items()}
        for form, runs in runs_by_form.items():
            median = rates[form][RUNS // 2]
            peak = max(run["memory_mb"] for run in runs)
            table.add_row(
                FORMS[form],
                f"{nodes:,}",
                f"{median:,.0f}",
                f"{rates[form][-1]:,.0f}",
                f"{peak:,.0f} MB",
                f"{median / rates['bare'][RUNS // 2]:.2f}",
            )
    console.print(table)


if __name__ == "__main__":
    sys.stdout.write(json.dumps(measure(sys.argv[1], int(sys.argv[2]))))
