"""The cells of the routing tutorial print what the page shows, and draw what it concludes.

The page's picture is the `latency.png` that this test leaves in its folder, as a lossless WebP.
"""

from itertools import zip_longest
from pathlib import Path
from typing import Any

import pytest

from tests.docs.blocks import BLOCKS

PAGE = "docs/tutorials/routing-study.md"


@pytest.mark.long
def test_each_cell_prints_the_text_below_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    from matplotlib import pyplot

    pyplot.switch_backend("agg")
    monkeypatch.chdir(tmp_path)
    blocks = [block for block in BLOCKS if block.page == PAGE]
    variables: dict[str, Any] = {}
    for block, below in zip_longest(blocks, blocks[1:]):
        if block.file:
            Path(block.file).write_text(block.text, encoding="utf-8")
        elif block.language == "python":
            exec(block.text, variables)
            shown = below.text if below and below.language == "text" else ""
            assert capsys.readouterr().out == shown, block.text
    pyplot.close(variables["figure"])

    assert (tmp_path / "latency.png").read_bytes().startswith(b"\x89PNG")
    curves = {line.get_label(): line.get_ydata() for line in variables["axes"].lines}
    assert (curves["fewest hops"] >= curves["least delay"]).all()
    assert [round(bound(curves["least delay"])) for bound in (min, max)] == [57, 80]
