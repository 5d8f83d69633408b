"""Tracks which node held each shard and when, for the dashboard's timeline."""

from collections import OrderedDict
from itertools import takewhile
from typing import Literal

from meshd.queries.scene.schema import ShardBar

BARS_MAX = 200_000
"""Maximum number of shard runs in the history. The least recently updated one is evicted first."""

JOB_ENDS = ("completed", "failed", "cancelled", "unknown", "handed-over")
"""The job events that end all of the job's open bars on the timeline."""


class ShardHistory:
    """A versioned history of shard runs, each of which the dashboard draws as a bar.

    Every change gives the affected bar a higher version, so a reader can poll for just the changes.
    """

    def __init__(self) -> None:
        self.version = 0
        self._bars: OrderedDict[int, ShardBar] = OrderedDict()
        self._open: dict[str, dict[int, ShardBar]] = {}

    def since(self, version: int) -> list[ShardBar]:
        """Return the bars that changed after the given version, oldest change first."""
        newer = takewhile(lambda bar: bar.version > version, reversed(self._bars.values()))
        return list(newer)[::-1]

    def unfinished(self, job: str) -> list[ShardBar]:
        """Return the bars of a job that have not ended."""
        return list(self._open.get(job, {}).values())

    def on_step(
        self, at_s: float, job: str, what: str, shard: int | None, node: str, code: str
    ) -> ShardBar | None:
        """Update the history from one job event, whose arguments mirror the fields of `ReportJob`.

        Returns:
            The shard's bar if the event is "finished", otherwise None.
        """
        if shard is None:
            self.version += 1  # prompts readers to reload the list of jobs
            for unfinished in list(self._open.get(job, ())) if what in JOB_ENDS else ():
                self.end(at_s, job, unfinished, what)
        elif what == "held":
            self.begin(at_s, job, shard, node, "accepted")
        elif what == "finished":  # a short shard can finish before "held" is reported
            self.begin(at_s, job, shard, node, "accepted")
            return self.end(at_s, job, shard, "ok")
        elif what in ("replaced", "delivered"):
            self.end(at_s, job, shard, "ok" if what == "delivered" else code or what)
        return None

    def begin(
        self, at_s: float, job: str, shard: int, node: str, origin: Literal["accepted", "guest"]
    ) -> ShardBar:
        """Return the open bar of a shard on a node, creating it if necessary.

        If the shard has an open bar on another node, that bar is ended with the code "moved".
        """
        bar = self._open.get(job, {}).get(shard)
        if bar is None or bar.node != node:
            self.end(at_s, job, shard, "moved")
            bar = ShardBar(self.version, job, shard, node, origin, at_s)
            self._open.setdefault(job, {})[shard] = bar
        self._touch(bar)
        return bar

    def end(self, at_s: float, job: str, shard: int, code: str) -> ShardBar | None:
        """End a shard's open bar with the given outcome and return it, or None if there is none."""
        bar = self._open.get(job, {}).pop(shard, None)
        if bar is not None:
            bar.finished_s = at_s
            bar.code = code
            self._touch(bar)
            if not self._open[job]:
                del self._open[job]
        return bar

    def _touch(self, bar: ShardBar) -> None:
        self.version = bar.version = self.version + 1
        self._bars[bar.number] = bar
        self._bars.move_to_end(bar.number)
        if len(self._bars) > BARS_MAX:
            self._bars.popitem(last=False)
