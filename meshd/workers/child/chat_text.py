"""Converts chat messages to tokens, and tokens to text.

A model's chat template is untrusted code, so it is rendered in Jinja's sandbox.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import NoReturn

import msgspec

from meshd.distribution import missing_models_extra
from meshd.workers.model_calls import Reply, Vocabulary
from protocols.errors import MALFORMED, MeshError

try:
    import jinja2
    from jinja2.sandbox import ImmutableSandboxedEnvironment
    from tokenizers import Tokenizer
except ImportError:
    raise missing_models_extra() from None

_TEMPLATE_FAULTS = (jinja2.TemplateError, TypeError, ValueError, ArithmeticError, RecursionError)
"""The exceptions that a faulty tokenizer or chat template raises when loaded or rendered."""


class ChatText:
    """The tokenizer and chat template of one model."""

    def __init__(self, vocabulary: Vocabulary) -> None:
        """Compile the tokenizer and template, or raise MeshError "bad-model" if one is invalid."""
        self.vocabulary = vocabulary
        sandbox = ImmutableSandboxedEnvironment(
            trim_blocks=True, lstrip_blocks=True, extensions=["jinja2.ext.loopcontrols"]
        )
        sandbox.globals["raise_exception"] = _refuse
        sandbox.filters["tojson"] = lambda value, indent=None: json.dumps(value, indent=indent)
        try:
            self._tokenizer = Tokenizer.from_str(vocabulary.tokenizer).compile()
            self._template = sandbox.from_string(vocabulary.template)
        except _TEMPLATE_FAULTS as error:
            message = f"the model's tokenizer or chat template cannot be read: {error}"
            raise MeshError("bad-model", message) from None

    @classmethod
    def from_file(cls, path: Path) -> ChatText:
        """Load a msgpack-encoded `Vocabulary`, or raise MeshError "bad-model" if it is invalid."""
        try:
            return cls(msgspec.msgpack.decode(path.read_bytes(), type=Vocabulary))
        except MALFORMED as error:
            raise MeshError("bad-model", f"the model's vocabulary is damaged: {error}") from None

    def endings(self) -> Reply:
        """Return a reply with the stop tokens and stop strings that end the model's response."""
        return Reply(tokens=self.vocabulary.stop_tokens, texts=self.vocabulary.stop_texts)

    def encode(self, messages: list[dict[str, str]]) -> Reply:
        """Render `messages` with the chat template, and return a reply with the prompt's tokens.

        Raises:
            MeshError: "bad-input" if the template rejects the messages.
        """
        variables = {**self.vocabulary.variables, "add_generation_prompt": True}
        try:
            text = self._template.render(variables, messages=messages)
        except _TEMPLATE_FAULTS as error:
            message = f"the model's chat template rejects these messages: {error}"
            raise MeshError("bad-input", message) from None
        return Reply(tokens=tuple(self._tokenizer.encode(text, add_special_tokens=False).ids))

    def decode(self, tokens: list[int]) -> Reply:
        """Return a reply with the text of `tokens`, omitting special tokens."""
        return Reply(text=self._tokenizer.decode(tokens, skip_special_tokens=True))


def _refuse(message: str) -> NoReturn:
    """Implement `raise_exception`, which chat templates call to reject a conversation."""
    raise jinja2.TemplateError(message)
