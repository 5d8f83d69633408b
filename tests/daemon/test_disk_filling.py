"""A daemon tells its node of a disk that is filling, and of the end of that problem."""

from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from meshd.core import ProblemsFound
from meshd.daemon import problems

MIB = 1 << 20


@pytest.mark.parametrize(("total_mib", "low_mib"), [(100_000, 1_024), (1_000, 200)])
def test_a_filling_disk_is_reported_and_ends_a_quarter_above_the_threshold(
    total_mib: int, low_mib: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    posted: list[ProblemsFound] = []
    context = SimpleNamespace(
        home=tmp_path,
        node=SimpleNamespace(router=SimpleNamespace(plan_ids=("", ""))),
        clock=SimpleNamespace(now=lambda: 0),
        driver=SimpleNamespace(post=posted.append),
    )
    for name in ("own_orbit_problems", "_unrestored", "_full_ports"):
        monkeypatch.setattr(problems, name, lambda _: ())

    async def codes_with(free_mib: float) -> list[str]:
        usage = (total_mib * MIB, 0, int(free_mib * MIB))
        monkeypatch.setattr(problems.shutil, "disk_usage", lambda _: usage)
        await trio.sleep(3 * problems.LOOK_S)
        return [code for each in posted[-1:] for code, _ in each.problems]

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(problems.report_problems, context)
            assert await codes_with(low_mib) == []
            assert await codes_with(low_mib - 1) == ["disk-filling"]
            assert len(posted) == 1
            assert await codes_with(1.2 * low_mib) == ["disk-filling"]
            assert await codes_with(1.25 * low_mib) == []
            nursery.cancel_scope.cancel()

    trio.run(main, clock=MockClock(autojump_threshold=0))
