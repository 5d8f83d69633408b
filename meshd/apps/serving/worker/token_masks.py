"""Constrained decoding with llguidance: computes which tokens a grammar allows next."""

import json
import re
import zlib

from meshd.apps.serving.model_calls import NextMask, Reply, Vocabulary
from meshd.base.distribution import missing_models_extra
from protocols.errors import MeshError

try:
    from llguidance import LLMatcher, LLParserLimits, LLTokenizer
except ImportError:
    raise missing_models_extra() from None

MATCHERS_MAX = 32
"""Maximum number of responses whose parser state is kept. An evicted state is computed again."""


class TokenMasks:
    """The grammar matchers of the responses that use one vocabulary."""

    def __init__(self, vocabulary: Vocabulary) -> None:
        """Index the tokens, or raise MeshError "bad-request" if their bytes are not known."""
        fields = json.loads(vocabulary.tokenizer) | {"truncation": None, "padding": None}
        ends = list(vocabulary.stop_tokens)
        try:
            self._tokenizer = LLTokenizer(json.dumps(fields), eos_token=ends or None)
        except ValueError as error:
            message = f"this model's tokenizer does not allow tools or response_format: {error}"
            raise MeshError("bad-request", message[:500]) from None
        tokens = filter(self._tokenizer.is_special_token, range(self._tokenizer.vocab_size))
        texts = {self._tokenizer.decode_str([token]): token for token in tokens}
        # The byte 0xFF, with which llguidance marks special tokens, passes for one without text.
        self.specials = {text: token for text, token in texts.items() if text and token not in ends}
        """The id of each special token by its text, without those that end a response."""
        self._matchers: dict[int, tuple[LLMatcher, int]] = {}

    def check(self, grammar: str) -> None:
        """Raise MeshError "bad-request" if a grammar has a schema that cannot be enforced."""
        _check(self._matcher(grammar))

    def next_mask(self, call: NextMask) -> Reply:
        """Return a reply whose data is the compressed mask, or empty if the response is complete.

        Raises:
            MeshError: "bad-request" if the grammar is too complex, or does not allow the tokens.
        """
        known = self._matchers.pop(call.session, None)
        matcher, seen = known or (self._matcher(call.grammar), 0)
        matcher.consume_tokens(call.tokens[seen:])
        mask = b"" if matcher.is_stopped() else zlib.compress(matcher.compute_bitmask(), 1)
        _check(matcher)
        if mask:
            self._matchers[call.session] = matcher, len(call.tokens)
        if len(self._matchers) > MATCHERS_MAX:
            del self._matchers[next(iter(self._matchers))]
        return Reply(data=mask)

    def _matcher(self, grammar: str) -> LLMatcher:
        limits = LLParserLimits(verbose_errors=False)
        return LLMatcher(self._tokenizer, grammar, log_level=0, limits=limits)


def _check(matcher: LLMatcher) -> None:
    if matcher.is_error():
        reason = re.sub(r"^at \S+ ", "", matcher.get_error().partition("\n")[0])[:500]
        message = f"the JSON schema of response_format or of a tool cannot be enforced: {reason}"
        raise MeshError("bad-request", message)
