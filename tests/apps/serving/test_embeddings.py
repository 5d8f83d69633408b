"""Tests embedding models against the definitions of pooling, and their endpoint with OpenAI's
client. `test_against_sentence_transformers.py` compares them with the library itself.
"""

from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import openai
import pytest
import trio
from tiny_encoders import LENGTH, POSITIONS, embed, modules, normalised_mean, rows_of, write_encoder

from meshd.apps.serving import embeddings
from meshd.apps.serving.model_calls import EncodeForEmbedding
from meshd.apps.serving.models.embedding import is_embedding_model, package_embedding_model
from meshd.apps.serving.schema import EndpointRequest
from meshd.client.connection import Client
from meshd.client.models import build_model, order_model
from meshd.client.options.model import ModelOptions
from protocols.errors import MeshError
from tests.apps.serving.serving_daemons import in_thread, serve, silence, star
from tests.daemon.conftest import until

SETTINGS = "config_sentence_transformers.json"
MODES = ["lasttoken", "cls", "max", "mean", "mean_sqrt_len_tokens", "weightedmean"]


@pytest.mark.parametrize(("skipped", "opset"), [(0, 11), (2, 21)])
def test_each_pooling_mode_follows_its_definition(tmp_path: Path, skipped: int, opset: int) -> None:
    files = modules("Pooling", pooling_mode=MODES, include_prompt=not skipped)
    files[SETTINGS] = {"prompts": {"q": "query "}, "default_prompt_name": "q"}
    folder = write_encoder(tmp_path / "m", files, opset=opset)
    rows = rows_of("query a b c")[skipped:]
    weighted = np.average(rows, axis=0, weights=range(1 + skipped, 7))
    wanted = [
        rows[-1],
        rows[0],
        rows.max(0),
        rows.mean(0),
        rows.sum(0) / len(rows) ** 0.5,
        weighted,
    ]
    (vector,) = embed(folder, tmp_path, EncodeForEmbedding("a b c"))
    np.testing.assert_allclose(vector, np.concatenate(wanted), atol=1e-5)


def test_without_settings_the_normalised_mean_is_used_with_a_warning(tmp_path: Path) -> None:
    folder = write_encoder(tmp_path / "m", {})
    assert is_embedding_model(folder)
    assert "normalised mean" in package_embedding_model(folder, tmp_path).warnings[0]
    (vector,) = embed(folder, tmp_path, EncodeForEmbedding("a b c a b c"))
    np.testing.assert_allclose(vector, normalised_mean("a b c a b c"), atol=1e-6)


@pytest.mark.parametrize("output", ["token_embeddings", "other"])
def test_a_graphs_own_pooling_is_used_if_there_are_no_settings(tmp_path: Path, output: str) -> None:
    folder = write_encoder(tmp_path / "m", {}, output, pooled=True)
    assert "output sentence_embedding" in package_embedding_model(folder, tmp_path).warnings[0]
    texts = ["a", "b c", "c a b", "b"]
    wanted = np.array([rows_of(text).max(0) for text in texts])
    wanted /= np.linalg.norm(wanted, axis=1, keepdims=True)
    vectors = embed(folder, tmp_path, *map(EncodeForEmbedding, texts))
    np.testing.assert_allclose(vectors, wanted, atol=1e-6)


def test_the_settings_take_precedence_over_a_graphs_own_pooling(tmp_path: Path) -> None:
    files = modules("Pooling", "Normalize", pooling_mode="mean")
    folder = write_encoder(tmp_path / "m", files, "token_embeddings", pooled=True)
    (vector,) = embed(folder, tmp_path, EncodeForEmbedding("a b"))
    np.testing.assert_allclose(vector, normalised_mean("a b"), atol=1e-6)


@pytest.mark.parametrize(("side", "kept"), [("right", "a b"), ("left", "c c")])
def test_truncation_keeps_the_special_tokens(tmp_path: Path, side: str, kept: str) -> None:
    files = modules("Pooling", "Normalize") | {"tokenizer_config.json": {"truncation_side": side}}
    files["sentence_bert_config.json"] = {"max_seq_length": 4, "do_lower_case": True}
    files[SETTINGS] = {"truncate_dim": 5}
    folder = write_encoder(tmp_path / "m", files)
    (vector,) = embed(folder, tmp_path, EncodeForEmbedding("A B C C", truncate_to=-1))
    np.testing.assert_allclose(vector, normalised_mean(kept)[:5], atol=1e-6)


@pytest.mark.parametrize(
    ("config", "files", "first"),
    [
        ({"model_type": "bert", "pad_token_id": 0}, {}, 0),
        ({"model_type": "roberta", "pad_token_id": 1}, {}, 2),
        ({"model_type": "roberta", "pad_token_id": 0}, {}, 1),
        ({"model_type": "mpnet"}, {"tokenizer_config.json": {"model_max_length": 1e30}}, 2),
        ({"model_type": "xlm-roberta"}, {"sentence_bert_config.json": {"max_seq_length": 8}}, 2),
        ({"model_type": "xlm-roberta", "position_embedding_type": "rotary"}, {}, 0),
    ],
)
def test_the_longest_text_ends_at_the_last_position_embedding(
    tmp_path: Path, config: dict[str, Any], files: dict[str, Any], first: int
) -> None:
    """In transformers, RoBERTa and its relatives number their tokens from `pad_token_id + 1`."""
    files = files | {"config.json": config | {"max_position_embeddings": LENGTH}}
    folder = write_encoder(tmp_path / "m", files, positions=True)
    (vector,) = embed(folder, tmp_path, EncodeForEmbedding("a " * 99, truncate_to=-1))
    mean = (rows_of("a " * (LENGTH - first - 2)) + POSITIONS[first:]).mean(axis=0)
    np.testing.assert_allclose(vector, mean / np.linalg.norm(mean), atol=1e-6)


@pytest.mark.parametrize(
    ("files", "named"),
    [
        (modules("Pooling", "Dense"), "Dense"),
        (modules("Pooling", pooling_mode="median"), "median"),
        (modules("Pooling", pooling_mode_new_tokens=True), "pooling_mode_new_tokens"),
        (modules("Pooling") | {"1_Pooling/config.json": {}}, "pooling is unknown"),
        ({"modules.json": {}}, "modules.json"),
        ({SETTINGS: {"model_type": "SparseEncoder"}}, "SparseEncoder"),
        ({SETTINGS: {"default_prompt_name": "x"}}, "default_prompt_name"),
        ({SETTINGS: {"truncate_dim": 300}}, "cannot embed"),
        ({"sentence_bert_config.json": {"query_length": 32}}, "query_length"),
        ({"config.json": {}}, "max_seq_length"),
    ],
)
def test_an_unsupported_setting_is_refused_by_name(
    tmp_path: Path, files: dict[str, Any], named: str
) -> None:
    with pytest.raises(MeshError, match=named) as raised:
        package_embedding_model(write_encoder(tmp_path / "m", files), tmp_path)
    assert raised.value.code == "bad-model"


def test_classifiers_and_language_models_do_not_embed(tmp_path: Path) -> None:
    with pytest.raises(MeshError, match="outputs logits"):
        package_embedding_model(write_encoder(tmp_path / "a", {}, output="logits"), tmp_path)
    causal = {"config.json": {"architectures": ["LlamaForCausalLM"]}}
    assert not is_embedding_model(write_encoder(tmp_path / "b", causal))


REFUSED: list[tuple[dict[str, Any], str]] = [
    ({"input": ["a", "a " * 7]}, r"input\[1\]: the text has 9 tokens"),
    ({"input": [[3, 4]]}, "check_embedding_ctx_length=False"),
    ({"input": [3, 4]}, "check_embedding_ctx_length=False"),
    ({"input": []}, "input"),
    ({"input": ["a", None]}, r"input\[1\] must be a text"),
    ({"input": ["a"] * (embeddings.TEXTS_MAX + 1)}, "2048"),
    ({"input": "a" * (embeddings.TEXT_CHARS_MAX + 1)}, "characters"),
    ({"input": ["a"] * 100}, "send fewer texts"),
    ({"dimensions": 64}, "dimensions must be 256"),
    ({"encoding_format": "int8"}, "encoding_format"),
    ({"extra_body": {"normalize": False}}, "not supported here: normalize"),
    ({"extra_body": {"prompt_name": "passage"}}, "no prompt 'passage'"),
    ({"extra_body": {"truncate_prompt_tokens": 2}}, "from 3 to 8"),
    ({"extra_body": {"truncate_prompt_tokens": 4, "truncate": False}}, "contradicts"),
]
"""Requests that must get status 400, each with a pattern for its error."""


def check_requests(client: openai.OpenAI) -> None:
    create = partial(client.embeddings.create, model="Tiny", input="a")
    assert [model.id for model in client.models.list()] == ["tiny"]
    for fields in (
        {},  # The client asks for base64 and decodes it.
        {"encoding_format": "float", "dimensions": 256, "user": "me"},
        {"extra_body": {"keep_alive": "5m", "metadata": {"trace": "a"}}},
        {"input": "a b c", "extra_body": {"truncate_prompt_tokens": 3, "unknown": None}},
    ):
        answer = create(**fields)
        np.testing.assert_allclose(answer.data[0].embedding, normalised_mean("a"), atol=1e-6)
        assert answer.usage.total_tokens == 3
    assert create(input="a " * 99, extra_body={"truncate": True}).usage.prompt_tokens == 8
    for fields, pattern in REFUSED:
        with pytest.raises(openai.BadRequestError, match=pattern):
            create(**fields)
    with pytest.raises(openai.BadRequestError) as raised:
        create(input="a " * 7)
    assert raised.value.code == "context_length_exceeded"
    with pytest.raises(openai.NotFoundError):
        create(model="other")
    with pytest.raises(openai.BadRequestError, match="/v1/embeddings"):
        client.chat.completions.create(model="tiny", messages=[{"role": "user", "content": "a"}])


@pytest.mark.long
@pytest.mark.extended
async def test_openais_package_gets_every_vector_despite_a_quota_and_a_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(embeddings, "REQUEST_TOKENS_MAX", 299)
    package = package_embedding_model(write_encoder(tmp_path / "m", {}), tmp_path)
    texts = [f"{x} {y} {z}" for x in "abc" for y in "abc" for z in "abc"] * 2
    async with star(tmp_path / "homes", "a", "b", "user") as (group, station):
        await serve(station, package, "tiny", on=["a", "b"], quota_hz=20.0)
        user = group.fleet.daemons["user"]
        await until(lambda: [model.kind for model in user.api.models.served()] == ["embedding"])
        endpoint = await user.api.endpoint.open_endpoint(EndpointRequest(port=0))
        with openai.OpenAI(
            base_url=endpoint.base_url, api_key=endpoint.api_key, max_retries=0
        ) as client:
            await in_thread(partial(check_requests, client))
            assert {
                'meshd_model_requests_total{model="tiny",outcome="stop"} 5.0',
                'meshd_model_requests_total{model="tiny",outcome="context-full"} 2.0',
                'meshd_model_tokens_total{kind="prompt",model="tiny"} 20.0',
                'meshd_model_requests_running{model="tiny"} 0.0',
            } <= set(user.api.metrics.text().splitlines())

            async def kill_the_replica() -> None:
                await until(lambda: station.api.models.served()[0].clients[0].answers > 8)
                silence(group, "a")

            async with trio.open_nursery() as nursery:
                nursery.start_soon(kill_the_replica)
                create = partial(client.embeddings.create, model="tiny", input=texts)
                answer = await in_thread(create)
    assert [row.index for row in answer.data] == list(range(len(texts)))
    vectors = [row.embedding for row in answer.data]
    np.testing.assert_allclose(vectors, list(map(normalised_mean, texts)), atol=1e-6)


@pytest.mark.long
@pytest.mark.extended
async def test_texts_get_the_vectors_of_one_version_during_an_update(tmp_path: Path) -> None:
    files = modules("Pooling", pooling_mode="max")
    old = write_encoder(tmp_path / "old", files)
    write_encoder(tmp_path / "new", {})
    wanted = [rows_of("a b").max(0), normalised_mean("a b")]
    async with star(tmp_path / "homes", "a") as (_, station):
        await serve(station, package_embedding_model(old, old), "tiny", quota_hz=50.0)
        client = Client(station.home)

        def version_of(texts: int) -> int:
            rows = client.post("/v1/embeddings", model="tiny", input=["a b"] * texts)["data"]
            vectors = [row["embedding"] for row in rows]
            (version,) = (n for n in (0, 1) if np.allclose(vectors, wanted[n], atol=1e-5))
            return version

        def update_during_a_request() -> list[int]:
            version_of(1)
            with build_model(client, "tiny", "new", ModelOptions(), tmp_path, "", print) as built:
                order_model(client, built, is_update=True, dry_run=False)
            versions = [version_of(25)]
            while not versions[-1]:
                versions.append(version_of(25))
            return versions

        assert (await in_thread(update_during_a_request))[0] == 0
