"""Converts chat messages to tokens, and tokens to text, as transformers does.

A model's chat template is untrusted code, so it is rendered in Jinja's sandbox.
"""

import json
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NoReturn

import msgspec

from meshd.apps.serving.model_calls import Reply, Vocabulary
from meshd.base.distribution import missing_models_extra
from protocols.errors import MALFORMED, MeshError

try:
    import jinja2
    from jinja2.ext import Extension, loopcontrols
    from jinja2.parser import Parser
    from jinja2.sandbox import ImmutableSandboxedEnvironment
    from tokenizers import Tokenizer
except ImportError:
    raise missing_models_extra() from None

_TEMPLATE_FAULTS = (
    jinja2.TemplateError,
    ArithmeticError,
    AttributeError,
    LookupError,
    RecursionError,
    SyntaxError,
    TypeError,
    ValueError,
)
"""The exceptions that a faulty chat template raises when it is compiled or rendered."""


class ChatText:
    """The tokenizer and chat templates of one model."""

    def __init__(self, vocabulary: Vocabulary) -> None:
        """Compile the tokenizer and templates; raise MeshError "bad-model" if one is invalid."""
        self.vocabulary = vocabulary
        self._tokenizer = load_tokenizer(vocabulary.tokenizer)
        self._template = _compile(vocabulary.template)
        for_tools = vocabulary.tool_template
        self._tool_template = _compile(for_tools) if for_tools else self._template

    @classmethod
    def from_file(cls, path: Path) -> ChatText:
        """Load a msgpack-encoded `Vocabulary`, or raise MeshError "bad-model" if it is invalid."""
        try:
            return cls(msgspec.msgpack.decode(path.read_bytes(), type=Vocabulary))
        except MALFORMED as error:
            raise MeshError("bad-model", f"the model's vocabulary is damaged: {error}") from None

    def endings(self) -> Reply:
        """Return a reply with the model's stop conditions, sampling defaults and token count."""
        vocabulary = self.vocabulary
        return Reply(
            tokens=vocabulary.stop_tokens,
            texts=vocabulary.stop_texts,
            defaults=vocabulary.defaults,
            vocabulary_size=vocabulary.size or 1 + max(self._tokenizer.get_vocab().values()),
        )

    def encode(
        self,
        messages: Sequence[Mapping[str, Any]],
        tools: Sequence[Mapping[str, Any]] | None = None,
        variables: Mapping[str, Any] | None = None,
    ) -> Reply:
        """Return a reply with the tokens of the prompt that `render` makes of its arguments."""
        text = self.render(messages, tools, variables)
        return self.encode_text(text) if self.vocabulary.is_base else Reply(tokens=self._ids(text))

    def render(
        self,
        messages: Sequence[Mapping[str, Any]],
        tools: Sequence[Mapping[str, Any]] | None = None,
        variables: Mapping[str, Any] | None = None,
    ) -> str:
        """Render `messages` with the chat template, and return the text of the prompt.

        Args:
            messages: The conversation. Keys whose value is None are hidden from the template.
            tools: The JSON schemas of the tools that the model may call, if there are any.
            variables: Further values for the template, such as `enable_thinking`.

        Raises:
            MeshError: "bad-input" if the template rejects the messages.
        """
        values: dict[str, Any] = {"add_generation_prompt": True, "documents": None}
        values |= {**self.vocabulary.variables, **(variables or {}), "tools": tools}
        values["messages"] = [
            {key: value for key, value in message.items() if value is not None}
            for message in messages
        ]
        if self.vocabulary.is_base:  # Stored templates name the token that `encode_text` adds.
            values["bos_token"] = ""
        try:
            return (self._template if tools is None else self._tool_template).render(values)
        except _TEMPLATE_FAULTS as error:
            message = f"the model's chat template rejects these messages: {error}"
            raise MeshError("bad-input", message) from None

    def encode_text(self, text: str) -> Reply:
        """Return a reply with the tokens of a plain prompt, after the model's BOS token if any."""
        return Reply(tokens=self.vocabulary.start_tokens + self._ids(text))

    def decode(self, tokens: list[int]) -> Reply:
        """Return a reply with the text of `tokens`, omitting special tokens."""
        return Reply(text=self._tokenizer.decode(tokens, skip_special_tokens=True))

    def _ids(self, text: str) -> tuple[int, ...]:
        try:
            return tuple(self._tokenizer.encode(text, add_special_tokens=False).ids)
        except Exception as error:  # noqa: BLE001 - tokenizers 0.x raises plain Exception
            raise MeshError("bad-input", f"the text cannot be tokenized: {error}") from None


def load_tokenizer(text: str) -> Any:
    """Load the contents of a `tokenizer.json`, with either version 0.x or 1.x of tokenizers.

    Truncation and padding are turned off. A tokenizer that was saved after training keeps these
    settings, and transformers applies them only on request.

    Returns:
        An object with the methods that both versions share, such as `encode` and `decode`.

    Raises:
        MeshError: "bad-model" if the tokenizer is invalid.
    """
    try:
        tokenizer: Any = Tokenizer.from_str(text)
        if hasattr(tokenizer, "compile"):
            tokenizer.truncation = None
            tokenizer.padding = None
            return tokenizer.compile()
        tokenizer.no_truncation()
        tokenizer.no_padding()
    except Exception as error:  # noqa: BLE001 - tokenizers 0.x raises plain Exception
        raise MeshError("bad-model", f"the model's tokenizer cannot be read: {error}") from None
    return tokenizer


class _GenerationTag(Extension):
    """The tag `{% generation %}`, which marks the assistant's text for training.

    Its body is rendered unchanged, in a scope of its own.
    """

    tags = {"generation"}  # noqa: RUF012 - Jinja declares it as an instance variable

    def parse(self, parser: Parser) -> jinja2.nodes.Node:
        line = next(parser.stream).lineno
        body = parser.parse_statements(("name:endgeneration",), drop_needle=True)
        return jinja2.nodes.Scope(body, lineno=line)


def _compile(template: str) -> jinja2.Template:
    """Compile a chat template with the tags, functions and filters that transformers gives it."""
    sandbox = ImmutableSandboxedEnvironment(
        trim_blocks=True, lstrip_blocks=True, extensions=[loopcontrols, _GenerationTag]
    )
    sandbox.globals |= {"raise_exception": _refuse, "strftime_now": _strftime_now}
    sandbox.filters["tojson"] = _to_json
    try:
        return sandbox.from_string(template)
    except _TEMPLATE_FAULTS as error:
        raise MeshError("bad-model", f"the model's chat template cannot be read: {error}") from None


def _refuse(message: str) -> NoReturn:
    """Implement `raise_exception`, which chat templates call to reject a conversation."""
    raise jinja2.TemplateError(message)


def _strftime_now(format: str) -> str:
    """Implement `strftime_now`, with which chat templates tell the model the local date."""
    return time.strftime(format)


def _to_json(
    value: Any,
    ensure_ascii: bool = False,
    indent: int | str | None = None,
    separators: tuple[str, str] | None = None,
    sort_keys: bool = False,
) -> str:
    """Implement the filter `tojson`. Unlike Jinja's own, it neither escapes HTML nor sorts keys."""
    return json.dumps(
        value, ensure_ascii=ensure_ascii, indent=indent, separators=separators, sort_keys=sort_keys
    )
