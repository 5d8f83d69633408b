"""A model's folder is read completely, or refused with a message that names what is wrong."""

import itertools
import json
import shutil
from pathlib import Path
from typing import Any

import huggingface_hub
import ml_dtypes
import numpy as np
import pytest
from safetensors.numpy import load_file, save_file
from tiny_decoders import (
    LLAMA_3B,
    LLAMA_8B,
    QWEN_7B,
    reference_logits,
    served_logits,
    write_decoder,
    write_tokenizer,
)

from meshd.apps.serving.model_calls import SamplingDefaults, Vocabulary
from meshd.apps.serving.models import checkpoint
from meshd.apps.serving.models.architecture import DecoderConfig, read_config
from meshd.apps.serving.models.package import package_decoder
from meshd.apps.serving.models.stage_plan import STAGE_BYTES, plan_stages
from meshd.apps.serving.models.vocabulary import read_vocabulary
from meshd.apps.serving.openai_requests import ChatRequest, parse_request
from meshd.apps.serving.worker.chat_text import ChatText
from meshd.apps.serving.worker.decoder_stage import sample_token
from meshd.client.models import package_model
from protocols.bounds import BLOB_BYTES_MAX
from protocols.errors import MeshError

HELLO = [{"role": "user", "content": "the"}]
UP = "model.layers.0.mlp.up_proj"


def config_of(folder: Path, fields: dict[str, Any]) -> DecoderConfig:
    (folder / "config.json").write_text(json.dumps(fields))
    return read_config(folder)


def vocabulary_of(folder: Path, **files: Any) -> tuple[Vocabulary, list[str]]:
    return read_vocabulary(write_tokenizer(folder, True, {"config": LLAMA_8B} | files))


def shard(folder: Path) -> Path:
    """Move a model's head into a second file with an index, and return that file."""
    weights = load_file(folder / "model.safetensors")
    (folder / "model.safetensors").unlink()
    index = dict.fromkeys(weights, "a.safetensors") | {"lm_head.weight": "b.safetensors"}
    for file in set(index.values()):
        save_file({name: weights[name] for name in index if index[name] == file}, folder / file)
    (folder / "model.safetensors.index.json").write_text(json.dumps({"weight_map": index}))
    return folder / "b.safetensors"


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"quantization_config": {"quant_method": "fp8"}}, "quantization_config"),
        ({"torch_dtype": "float8_e4m3fn"}, "float8_e4m3fn"),
        ({"architectures": ["LlamaForSequenceClassification"]}, "LlamaForSequenceClassification"),
        ({"architectures": ["LlamaModel"]}, "LlamaModel"),
        ({"is_causal": False}, "is_causal"),
        ({"partial_rotary_factor": 0.5}, "partial_rotary_factor"),
        ({"rope_scaling": {"type": "linear"}}, "lacks factor"),
        ({"rope_scaling": {"type": "linear", "factor": 0}}, "factor"),
        ({"rope_parameters": {"full_attention": {"rope_theta": 5}}}, "each type of layer"),
        ({"layer_types": ["linear_attention"]}, "linear_attention"),
        ({"hidden_act": "relu2"}, "relu2"),
        ({"head_dim": 24}, "multiple of 16"),
        ({"num_key_value_heads": 5}, "num_key_value_heads"),
        ({"model_type": ["llama"]}, "supported types"),
    ],
)
def test_an_unsupported_key_is_named(change: dict, why: str, tmp_path: Path) -> None:
    with pytest.raises(MeshError, match=why):
        config_of(tmp_path, LLAMA_8B | change)


@pytest.mark.parametrize(
    ("fields", "context"),
    [
        ({"model_type": "mistral"}, 4_096),
        ({"model_type": "mistral", "sliding_window": 99, "use_sliding_window": False}, 99),
        ({"model_type": "mistral", "sliding_window": None}, 131_072),
        ({"model_type": "qwen2", "sliding_window": 99}, 32_768),
        ({"model_type": "qwen3", "sliding_window": 99, "use_sliding_window": True}, 99),
    ],
)
def test_the_context_ends_where_a_window_slides(fields: dict, context: int, tmp_path: Path) -> None:
    assert config_of(tmp_path, fields).context_max == context


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"lm_head.weight": None}, "lack lm_head.weight, and tie_word_embeddings"),
        ({f"{UP}.bias": np.ones(128, "f")}, "have layers.0.mlp.up_proj.bias"),
        ({f"{UP}.weight": np.ones((128, 64), ml_dtypes.float8_e4m3fn)}, r"quantised \(F8_E4M3"),
        ({f"{UP}.weight": np.ones((128, 32), "f")}, r"config.json implies \(128, 64\)"),
        ({f"{UP}.weight": np.full((128, 64), np.nan, "f")}, "NaN"),
    ],
)
def test_a_wrong_tensor_is_named(change: dict, why: str, tmp_path: Path) -> None:
    path = write_decoder(tmp_path / "m") / "model.safetensors"
    save_file({k: v for k, v in (load_file(path) | change).items() if v is not None}, path)
    with pytest.raises(MeshError, match=why):
        package_decoder(path.parent, tmp_path)


def test_the_index_decides_which_files_are_read(tmp_path: Path) -> None:
    folder = write_decoder(tmp_path / "m", tie_word_embeddings=True)
    whole = package_decoder(folder, tmp_path).fields
    head = shard(folder)
    (folder / "model-stale.safetensors").write_text("left over")
    assert package_decoder(folder, tmp_path).fields == whole
    save_file({}, head)
    with pytest.raises(MeshError, match=r"b\.safetensors lacks lm_head"):
        package_decoder(folder, tmp_path)
    head.unlink()
    with pytest.raises(MeshError, match=r"lacks b\.safetensors"):
        package_decoder(folder, tmp_path)


@pytest.mark.parametrize("kind", ["gpt2", "llama"])
def test_weights_read_in_pieces_give_the_logits_of_the_equations(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checkpoint, "PIECE_WEIGHTS", 3_000)
    folder = write_decoder(tmp_path / "m", kind, spread=0.05)
    wanted = reference_logits(folder, [95, 5, 50])
    error = served_logits(folder, tmp_path, [95, 5, 50], bits=8) - wanted
    assert np.linalg.norm(error) < 0.05 * np.linalg.norm(wanted)


@pytest.mark.parametrize("bits", [4, 8, 32])
def test_stages_have_the_planned_size(bits: int, tmp_path: Path) -> None:
    folder = write_decoder(tmp_path / "m", "gpt2")
    package = package_decoder(folder, tmp_path, stages=2, bits=bits)
    plan = plan_stages(checkpoint.Checkpoint.from_folder(folder).config, bits, 2)
    sizes = [package.blobs.blobs[weights].size for _, weights in package.fields["parts"]]
    assert sizes == [stage.size_bytes for stage in plan]


@pytest.mark.parametrize("fields", [LLAMA_3B, LLAMA_8B, QWEN_7B])
def test_published_shapes_fit_their_blobs_by_default(fields: dict, tmp_path: Path) -> None:
    config = config_of(tmp_path, fields)
    plan = plan_stages(config, 8, None)
    assert STAGE_BYTES < max(stage.size_bytes for stage in plan) <= BLOB_BYTES_MAX
    assert [n for stage in plan for n in stage.layers] == list(range(config.num_hidden_layers))
    with pytest.raises(MeshError, match="raise --split to"):
        plan_stages(config, 8, 2)


def test_no_other_cut_has_a_smaller_largest_stage(tmp_path: Path) -> None:
    config = config_of(tmp_path, LLAMA_3B | {"num_hidden_layers": 9})
    alone = [stage.size_bytes for stage in plan_stages(config, 8, 9)]
    for count in (3, 4, 5):
        cuts = ((0, *cut, 9) for cut in itertools.combinations(range(1, 9), count - 1))
        best = min(max(sum(alone[a:b]) for a, b in itertools.pairwise(cut)) for cut in cuts)
        assert max(stage.size_bytes for stage in plan_stages(config, 8, count)) == best


@pytest.mark.long
def test_weights_are_downloaded_only_for_a_model_that_can_be_served(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    hub = write_decoder(tmp_path / "hub", architectures=["LlamaForCausalLM"])
    shard(hub)
    (hub / "consolidated.safetensors").write_text("the same weights in another format")
    cache = tmp_path / "cache"
    cache.mkdir()

    def snapshot(name: str, allow_patterns: list[str]) -> Path:
        for path in itertools.chain.from_iterable(map(hub.glob, allow_patterns)):
            shutil.copy(path, cache)
        return cache

    monkeypatch.setattr(huggingface_hub, "snapshot_download", snapshot)
    monkeypatch.setattr(huggingface_hub, "hf_hub_download", lambda _, file, **how: hub / file)
    with pytest.raises(MeshError, match="3 stages at most"):
        package_model("some/model", tmp_path, stages=4)
    assert not list(cache.glob("*.safetensors"))
    package_model("some/model", tmp_path)
    assert sorted(path.stem for path in cache.glob("*.safetensors")) == ["a", "b"]


def test_a_tokenizer_that_an_earlier_release_stored_does_not_truncate(tmp_path: Path) -> None:
    cut = {"direction": "Right", "max_length": 4, "strategy": "LongestFirst", "stride": 0}
    write_tokenizer(tmp_path, None, {"tokenizer": {"truncation": cut}})
    stored = Vocabulary((tmp_path / "tokenizer.json").read_text(), "w1 " * 9, {}, ())
    assert len(ChatText(stored).encode(HELLO).tokens) == 9


def test_every_file_can_name_an_end_of_turn(tmp_path: Path) -> None:
    vocabulary, _ = vocabulary_of(
        tmp_path,
        config=LLAMA_8B | {"eos_token_id": [3, 77]},
        generation_config={"eos_token_id": [8, 9], "stop_strings": "END"},
        tokenizer_config={"eos_token": {"content": "</s>"}, "chat_template": "a"},
    )
    assert (sorted(vocabulary.stop_tokens), vocabulary.stop_texts) == ([2, 3, 8, 9], ("END",))


@pytest.mark.parametrize("tokenizer", [{}, {"post_processor": None}])
def test_a_base_model_gets_one_bos_token(tokenizer: dict, tmp_path: Path) -> None:
    settings = {"bos_token": "<s>", "add_bos_token": True}
    vocabulary, _ = vocabulary_of(tmp_path, tokenizer=tokenizer, tokenizer_config=settings)
    tokens = ChatText(vocabulary).encode(HELLO).tokens
    assert tokens[0] == 1 and 1 not in tokens[1:]


def test_defaults_are_stored_or_named_as_not_applied(tmp_path: Path) -> None:
    qwen = {"temperature": 0.7, "top_p": 0.8, "top_k": 20, "repetition_penalty": 1.1}
    others = {"do_sample": True, "num_beams": 4, "typical_p": 1.0, "min_p": None}
    vocabulary, warnings = vocabulary_of(tmp_path, generation_config=qwen | others)
    assert vocabulary.defaults == SamplingDefaults(**qwen)
    assert warnings[0].endswith("are not applied: num_beams")
    greedy, _ = vocabulary_of(tmp_path, generation_config=qwen | {"do_sample": False})
    assert greedy.defaults.temperature == 0


def test_a_request_gets_the_defaults_that_it_does_not_set() -> None:
    body = json.dumps({"model": "m", "messages": HELLO, "top_p": 1, "top_k": 0}).encode()
    (question,) = parse_request(body, ChatRequest).questions()
    question = question.with_defaults(SamplingDefaults(0.0, 0.8, 20, 2.0, 7))
    assert (question.sampling.top_p, question.sampling.top_k, question.tokens_max) == (1, 0, 7)
    sampling = question.sampling.sampling([1], prompt=[0, 0, 99])
    for logits, token in (([3, 3, 2], 2), ([5, 3, 2], 0), ([-2, -2, -3], 2), ([-2, -1, -3], 1)):
        assert sample_token(np.array(logits), sampling, 4) == token


@pytest.mark.parametrize(
    ("settings", "why"),
    [
        ({"split_special_tokens": True}, "split_special_tokens"),
        ({"chat_template": [{"name": "rag", "template": "a"}]}, "no default chat template"),
        ({"chat_template": 5}, "chat_template"),
        ({"chat_template": "{% nonsense %}"}, "nonsense"),
    ],
)
def test_an_unusable_tokenizer_setting_is_named(settings: dict, why: str, tmp_path: Path) -> None:
    with pytest.raises(MeshError, match=why):
        vocabulary_of(tmp_path, tokenizer_config=settings)
