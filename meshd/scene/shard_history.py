"""Which node held which shard when: bars for a timeline, made of the steps that jobs report."""

from __future__ import annotations

from collections import OrderedDict
from itertools import takewhile
from typing import Literal

from meshd.scene.schema import ShardBar

BARS_MAX = 200_000
"""The oldest are forgotten beyond this."""

JOB_ENDS = ("completed", "failed", "cancelled", "unknown", "handed-over")


class ShardHistory:
    """Each change of a bar gives it a higher version, so a reader asks only for what is new."""

    def __init__(self) -> None:
        self.version = 0
        self._bars: OrderedDict[int, ShardBar] = OrderedDict()
        self._open: dict[str, dict[int, ShardBar]] = {}

    def since(self, version: int) -> list[ShardBar]:
        newer = takewhile(lambda bar: bar.version > version, reversed(self._bars.values()))
        return list(newer)[::-1]

    def on_step(
        self, at_s: float, job: str, what: str, shard: int | None, node: str, code: str
    ) -> ShardBar | None:
        """A step as in `ReportJob`. Returns the bar that it has ended, if any."""
        if shard is None:
            self.version += 1  # a reader looks at the list of jobs again
            for unfinished in list(self._open.get(job, ())) if what in JOB_ENDS else ():
                self.end(at_s, job, unfinished, what)
        elif what == "held":
            self.begin(at_s, job, shard, node, "accepted")
        elif what == "finished":  # a short shard ends before its holder has answered
            self.begin(at_s, job, shard, node, "accepted")
            return self.end(at_s, job, shard, "ok")
        elif what in ("replaced", "delivered"):
            self.end(at_s, job, shard, "ok" if what == "delivered" else code or what)
        return None

    def begin(
        self, at_s: float, job: str, shard: int, node: str, origin: Literal["accepted", "guest"]
    ) -> ShardBar:
        """The open bar of a shard at a node: a new one unless it is there already."""
        bar = self._open.get(job, {}).get(shard)
        if bar is None or bar.node != node:
            self.end(at_s, job, shard, "moved")
            bar = ShardBar(self.version, job, shard, node, origin, at_s)
            self._open.setdefault(job, {})[shard] = bar
        self._touch(bar)
        return bar

    def end(self, at_s: float, job: str, shard: int, code: str) -> ShardBar | None:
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
