"""An unmodified llama-server, served with the command, answers OpenAI's client as it does alone."""

import subprocess
from contextlib import suppress

import openai
import pytest

from tests import patience
from tests.apps.serving import llama_server
from tests.apps.serving.llama_server import llama_command
from tests.bench.line import line
from tests.cli.conftest import meshd
from tests.free_ports import free_port

pytestmark = [
    pytest.mark.long,
    pytest.mark.extended,
    pytest.mark.skipif(llama_server.PROGRAM is None, reason=llama_server.MISSING),
]

TOKENS = 24


def ask(client, prompt, **options):
    messages = [{"role": "user", "content": prompt}]
    options |= {"max_tokens": TOKENS, "temperature": 0, "extra_body": {"cache_prompt": False}}
    return client.chat.completions.create(model="chat", messages=messages, **options)


def answers(client):
    """Return the answers to two prompts. Each must be the same whether it is streamed or not."""
    texts = []
    for prompt in ("Paris", "Tokyo"):
        text = ask(client, prompt).choices[0].message.content
        choices = [each.choices[0] for each in ask(client, prompt, stream=True)]
        pieces = [each.delta.content for each in choices if each.delta.content]
        assert ("".join(pieces), len(pieces), choices[-1].finish_reason) == (text, TOKENS, "length")
        texts.append(text)
    with pytest.raises(openai.BadRequestError, match="exceeds the available context size"):
        ask(client, "long " * 1_000)
    return texts


def is_loaded(client):
    with suppress(openai.APIError):
        return bool(ask(client, "a"))


def test_a_served_llama_server_gives_the_text_that_it_gives_directly(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    llama_server.write_llama(tmp_path / "tiny.gguf")
    port = free_port()
    with subprocess.Popen(llama_command("tiny.gguf", port)) as server:
        try:
            with openai.OpenAI(base_url=f"http://127.0.0.1:{port}/v1", api_key="none") as client:
                patience.until(lambda: is_loaded(client), patience.HUNG_S)
                expected = answers(client)
        finally:
            server.kill()
    assert len(set(expected)) == 2

    with line(tmp_path, 2, "--allow-command", f"--share={llama_server.installation()}") as daemons:
        options = ("--name", "chat", "--on", "n1", "--file", "tiny.gguf", "--json")
        command = llama_command("tiny.gguf", "{port}")
        run = meshd("model", "serve", *options, f"--home={daemons.home(0)}", "--", *command)
        assert run.code == 0, run.err
        endpoint = {key: run.json[key] for key in ("base_url", "api_key")}
        with openai.OpenAI(**endpoint, max_retries=0) as client:
            assert answers(client) == expected
