"""Tests of `--split` on a pretrained transformer from a model hub."""

from pathlib import Path

import numpy as np
import pytest
from huggingface_hub import hf_hub_download
from huggingface_hub.errors import LocalEntryNotFoundError

from meshd.host.jobfiles.onnx_split import split_model
from tests.host.jobfiles.staged_models import assert_same

pytestmark = pytest.mark.long

TEXTS = 4
"""The number of texts in the batch."""

TOKENS = 32
"""The number of tokens in each text."""


@pytest.fixture(scope="module")
def sentence_model() -> Path:
    """Download all-MiniLM-L6-v2 (Apache-2.0), whose token embedding is half of its size.

    The model has six layers.
    """
    try:
        return Path(hf_hub_download("Xenova/all-MiniLM-L6-v2", "onnx/model.onnx"))
    except LocalEntryNotFoundError as error:
        pytest.skip(f"the model hub cannot be reached: {error}")


@pytest.mark.extended
@pytest.mark.parametrize("count", [2, 3, 6])
def test_stages_of_a_transformer_have_equal_work(sentence_model: Path, count: int) -> None:
    token_ids = np.random.default_rng(1).integers(1000, 20_000, (TEXTS, TOKENS))
    feed = {
        "input_ids": token_ids,
        "attention_mask": np.ones_like(token_ids),
        "token_type_ids": np.zeros_like(token_ids),
    }
    shapes = {name: array.shape for name, array in feed.items()}
    work = [stage.flop for stage in split_model(sentence_model, count, shapes)]
    assert max(work) < 1.05 * min(work)
    # Two operations for each weight of the layers and each token.
    layers = 6 * (4 * 384 * 384 + 2 * 384 * 1536)
    assert sum(work) == pytest.approx(2 * layers * TEXTS * TOKENS, rel=0.05)
    assert_same(sentence_model.read_bytes(), count, feed)
