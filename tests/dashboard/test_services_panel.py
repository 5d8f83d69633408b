"""The page shows a served model, its client and its handover."""

from pathlib import Path

import numpy as np
import pytest
from playwright.sync_api import Browser, expect

from meshd.client import Mesh
from meshd.examples import DIGITS
from tests.cli.conftest import meshd
from tests.dashboard.browser import daemon, visit

pytestmark = pytest.mark.long


@pytest.mark.extended
def test_a_model_is_shown_as_it_moves(browser: Browser, tmp_path: Path) -> None:
    a, b = tmp_path / "a", tmp_path / "b"
    with daemon(a, "--name", "a") as address, visit(browser, address) as page:
        with daemon(b, "--name", "b"):
            meshd("connect", meshd("id", "--address", home=b).out.strip(), home=a)
            expect(page.locator("#why").get_by_role("button", name="b", exact=True)).to_have_count(
                1
            )
            assert (
                meshd("model", "serve", str(DIGITS / "digits.onnx"), "--on", "b,a", home=a).code
                == 0
            )
            assert len(list(Mesh(a).infer("digits", np.zeros((3, 64))))) == 3
            expect(page.get_by_label("Clients of digits")).to_contain_text("3 answersfrom b")
        expect(page.get_by_label("Handovers of digits")).to_contain_text("b to a")
        expect(page.get_by_label("Services")).to_contain_text("digitsa1 handover")
