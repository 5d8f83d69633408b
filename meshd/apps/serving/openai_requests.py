"""Parses the requests of OpenAI's chat completions and completions APIs into `Question`s.

A field is honoured, or known not to affect the answer, or ignored with a warning, or refused.
"""

import secrets
from collections.abc import Iterable
from dataclasses import replace
from functools import cached_property
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta

from meshd.apps.serving.chat import Prompt, Question
from meshd.apps.serving.logic.generation import SamplingParameters
from meshd.apps.serving.logic.grammar import CallableTool, OutputRules
from meshd.apps.serving.model_calls import EncodeChat
from meshd.daemon.api.json_size import check_json_size
from protocols.errors import MALFORMED, InputError
from protocols.serve import TokenId

CHOICES_MAX = 128
"""Maximum number of choices in one request: `n` times the number of prompts."""

COMPLETION_TOKENS = 16
"""Default of `max_tokens` at `/v1/completions`, as in OpenAI's API."""

Penalty = Annotated[float, Meta(ge=-2, le=2)]
Tokens = Annotated[int, Meta(ge=1)]
Stop = Annotated[str, Meta(max_length=256)]
Biases = Annotated[dict[TokenId, Annotated[float, Meta(ge=-100, le=100)]], Meta(max_length=1_024)]
ToolName = Annotated[str, Meta(pattern=r"^[A-Za-z0-9_.:/-]{1,128}\Z")]

_MODEL_DEFAULTS = ("temperature", "top_p", "top_k", "repetition_penalty")
"""The fields whose default is the one in the model's `generation_config.json`."""

NO_EFFECT = frozenset(
    {
        "cache_control",
        "cache_prompt",
        "chat_id",
        "id_slot",
        "include_usage",
        "keep_alive",
        "litellm_metadata",
        "metadata",
        "prediction",
        "priority",
        "prompt_cache_options",
        "prompt_cache_retention",
        "request_id",
        "return_progress",
        "safety_identifier",
        "service_tier",
        "session_id",
        "store",
        "timings_per_token",
        "ttl",
        "usage",
        "user",
        "user_id",
    }
)
"""The fields that concern accounting, tracing, storage or speed, and never the answer."""

_NEUTRAL: dict[str, Any] = {
    "add_generation_prompt": True,
    "bad_words": [],
    "best_of": 1,
    "continue_final_message": False,
    "documents": [],
    "dry_multiplier": 0,
    "dynatemp_range": 0,
    "early_stopping": False,
    "echo": False,
    "extra_body": {},
    "functions": [],
    "grammar": "",
    "ignore_eos": False,
    "include_stop_str_in_output": False,
    "length_penalty": 1,
    "min_p": 0,
    "min_tokens": 0,
    "mirostat": 0,
    "modalities": ["text"],
    "n_probs": 0,
    "num_beams": 1,
    "options": {},
    "repeat_penalty": 1,
    "return_token_ids": False,
    "safe_prompt": False,
    "skip_special_tokens": True,
    "spaces_between_special_tokens": True,
    "stop_token_ids": [],
    "suffix": "",
    "tfs_z": 1,
    "top_a": 0,
    "top_logprobs": 0,
    "transforms": [],
    "typical_p": 1,
    "use_beam_search": False,
    "verbosity": "medium",
    "xtc_probability": 0,
}
"""Unsupported fields of OpenAI, vLLM, llama.cpp, Ollama and other servers, each with the value at
which it changes nothing.
"""

_NO_THINKING: dict[str, tuple[Any, ...]] = {
    "enable_thinking": (False,),
    "reasoning": ({"enabled": False}, {"effort": "none"}),
    "reasoning_effort": ("none",),
    "think": (False,),
    "thinking": ({"type": "disabled"},),
}
"""The fields and values with which clients switch a model's reasoning off."""

_CHAT_REFUSALS = {"functions": "functions (use tools)", "logprobs": "logprobs"}
"""The unsupported fields for which a chat request is refused, each with its wording.

They ask for a part of the response that would be missing.
"""

_CHAT_HINTS = ("chat_template_kwargs", "prompt_cache_key", "repetition_penalty", "top_k")
"""The fields of a chat request that are ignored with a warning if their value is invalid."""

_MESSAGE_HINTS = ("name", "reasoning_content", "refusal", "tool_call_id", "tool_calls")
"""The keys of a message that are ignored with a warning if their value is invalid."""

_UNSUPPORTED_MESSAGE_KEYS = ("audio", "function_call", "images", "prefix")
"""The keys of a message that would change the answer elsewhere, and are ignored with a warning."""

_INVALID_ARGUMENTS = "INVALID_JSON"
"""The key under which a template gets a call's arguments as text, if they cannot be decoded."""


class CommonRequest(msgspec.Struct, kw_only=True, dict=True):
    """The fields that chat completions and completions share."""

    model: str
    stream: bool | None = None
    stream_options: dict[str, Any] | None = None
    n: Annotated[int, Meta(ge=1, le=CHOICES_MAX)] | None = None
    max_tokens: Tokens | None = None
    temperature: Annotated[float, Meta(ge=0, le=2)] | None = None
    top_p: Annotated[float, Meta(ge=0, le=1)] | None = None
    top_k: Annotated[int, Meta(ge=-1, le=1 << 24)] | None = None
    repetition_penalty: Annotated[float, Meta(ge=0.01, le=100)] | None = None
    seed: int | None = None
    stop: Stop | Annotated[list[Stop], Meta(max_length=16)] | None = None
    presence_penalty: Penalty | None = None
    frequency_penalty: Penalty | None = None
    logit_bias: Biases | None = None
    response_format: _ResponseFormat | None = None
    prompt_cache_key: Annotated[str, Meta(max_length=1_024)] | None = None

    @cached_property
    def warnings(self) -> list[str]:
        """The sentences in which `parse_request` reports what it has ignored or changed."""
        return []

    def questions(self) -> list[Question]:
        """Return one question for each choice, in the order of their indexes.

        Raises:
            InputError: "bad-request" if the request is inconsistent or uses an unsupported feature.
        """
        raise NotImplementedError

    def _choices(
        self, prompt: Prompt, tokens_max: int | None, rules: OutputRules
    ) -> list[Question]:
        """Return the `n` questions for one prompt, which differ only in their seeds."""
        seed = secrets.randbits(62) if self.seed is None else self.seed
        parameters = SamplingParameters(
            seed=seed,
            temperature=1.0 if self.temperature is None else self.temperature,
            top_p=1.0 if self.top_p is None else self.top_p,
            presence_penalty=self.presence_penalty or 0.0,
            frequency_penalty=self.frequency_penalty or 0.0,
            logit_bias=self.logit_bias or {},
            top_k=max(0, self.top_k or 0),
            repetition_penalty=self.repetition_penalty or 1.0,
        )
        unset = tuple(name for name in _MODEL_DEFAULTS if getattr(self, name) is None)
        stops = (self.stop,) if isinstance(self.stop, str) else tuple(self.stop or ())
        key = self.prompt_cache_key or ""
        seeded = (replace(parameters, seed=(seed + n) % (1 << 62)) for n in range(self.n or 1))
        return [
            Question(self.model, prompt, each, tokens_max, stops, key, rules, unset)
            for each in seeded
        ]

    def _schema(self) -> dict[str, Any] | None:
        """Return the JSON schema that `response_format` asks for, or None for free text."""
        wanted = self.response_format
        if wanted is None or wanted.type == "text":
            return None
        if wanted.type == "json_object":
            return {"type": "object"}
        if wanted.json_schema is None:
            raise _bad('a response_format of type "json_schema" needs json_schema.schema')
        return wanted.json_schema.schema


class CompletionRequest(CommonRequest):
    """The body of a request to `/v1/completions`, whose prompts bypass the chat template."""

    prompt: str | Annotated[list[str | TokenId | list[TokenId]], Meta(min_length=1)]
    echo: bool | None = None

    def questions(self) -> list[Question]:
        items = [self.prompt] if isinstance(self.prompt, str) else self.prompt
        tokens = [item for item in items if isinstance(item, int)]
        prompts = [item for item in items if not isinstance(item, int)] or [tokens]
        if 0 < len(tokens) < len(items):
            raise _bad("prompt mixes tokens with texts or with arrays of tokens")
        if len(prompts) * (self.n or 1) > CHOICES_MAX:
            raise _bad(f"n times the number of prompts may be at most {CHOICES_MAX}")
        if self.echo and not all(isinstance(prompt, str) for prompt in prompts):
            raise _bad("not supported here: echo with a prompt of tokens")
        rules = OutputRules(self._schema())
        tokens_max = self.max_tokens or COMPLETION_TOKENS
        return [each for prompt in prompts for each in self._choices(prompt, tokens_max, rules)]


class ChatRequest(CommonRequest):
    """The body of a request to `/v1/chat/completions`."""

    messages: Annotated[list[_Message], Meta(min_length=1)]
    max_completion_tokens: Tokens | None = None
    chat_template_kwargs: dict[str, Any] | None = None
    tools: Annotated[list[dict[str, Any]], Meta(max_length=128)] | None = None
    """The tools as they were sent, because the chat template shows them to the model."""
    tool_choice: Literal["none", "auto", "required"] | _ToolChoice | None = None
    parallel_tool_calls: bool | None = None

    def __post_init__(self) -> None:
        variables = self.chat_template_kwargs or {}
        if reserved := sorted({"messages", "tools"} & variables.keys()):
            raise ValueError(f"it may not replace {' or '.join(reserved)}")
        try:
            msgspec.msgpack.encode(variables)
        except OverflowError as error:
            raise ValueError(str(error)) from None

    def questions(self) -> list[Question]:
        variables = self.chat_template_kwargs or {}
        rules = self._rules()
        messages = [message.for_template() for message in self.messages]
        prompt = EncodeChat(messages, self.tools if rules.tools else None, variables)
        try:
            msgspec.msgpack.encode((prompt, rules))
        except (OverflowError, RecursionError) as error:
            raise _bad(f"the request cannot be read: {error}") from None
        return self._choices(prompt, self.max_completion_tokens or self.max_tokens, rules)

    def _rules(self) -> OutputRules:
        """Combine `response_format`, `tools`, `tool_choice` and `parallel_tool_calls`."""
        try:
            functions = [tool.function for tool in msgspec.convert(self.tools or [], list[_Tool])]
        except msgspec.ValidationError as error:
            raise _bad(f"only tools of type function are supported: {error} of tools") from None
        offered = {function.name: function for function in functions}
        if len(offered) < len(functions):
            raise _bad("two of the tools have the same name")
        choice = self.tool_choice or "auto"
        names = [] if choice == "none" else list(offered)
        must_call = choice == "required"
        may_call_several = self.parallel_tool_calls is not False
        match choice:
            case _NamedChoice(function=function):
                names = [function.name]
                must_call = True
                may_call_several = False
            case _AllowedChoice(allowed_tools=allowed):
                names = [tool.function.name for tool in allowed.tools]
                must_call = allowed.mode == "required"
        if unknown := [name for name in names if name not in offered]:
            raise _bad(f"tool_choice names {unknown[0]}, which is not among the tools")
        if must_call and not names:
            raise _bad("tool_choice requires a tool call, but the request has no tools")
        tools = tuple(offered[name].as_callable() for name in names)
        return OutputRules(self._schema(), tools, must_call, may_call_several)


def parse_request[Request: CommonRequest](body: bytes, kind: type[Request]) -> Request:
    """Decode the JSON body of a request, and list in its `warnings` what has no effect.

    Raises:
        InputError: "bad-request" if the body is malformed, or if it has an unsupported field that
            cannot be ignored. At `/v1/completions`, that is any field that may affect the answer.
    """
    check_json_size(body)
    try:
        fields = msgspec.json.decode(body, type=dict[str, Any])
        ignored = _remove_unusable(fields) if kind is ChatRequest else {}
        request = msgspec.convert(fields, kind, str_keys=True)
    except MALFORMED as error:
        raise _bad(f"the request cannot be read: {error}") from None
    switches = [name for name, value in fields.items() if value in _NO_THINKING.get(name, ())]
    read = {*kind.__struct_fields__, *switches}
    unknown = [
        name
        for name, value in fields.items()
        if name not in read and not _changes_nothing(name, value, request)
    ]
    refused = unknown
    if isinstance(request, ChatRequest):
        refused = [_CHAT_REFUSALS[name] for name in unknown if name in _CHAT_REFUSALS]
        if switches:
            variables = {"enable_thinking": False} | (request.chat_template_kwargs or {})
            request.chat_template_kwargs = variables
            if variables["enable_thinking"]:
                ignored |= dict.fromkeys(switches, "chat_template_kwargs sets enable_thinking")
        request.warnings.extend(_call_warnings(request.messages))
    if refused:
        raise _bad(f"not supported here: {', '.join(refused)}"[:500])
    if unknown:
        request.warnings.append(f"not supported here, and ignored: {', '.join(unknown)}"[:500])
    request.warnings.extend(f"{name} has no effect: {why}"[:500] for name, why in ignored.items())
    return request


def _remove_unusable(fields: dict[str, Any]) -> dict[str, str]:
    """Remove the parts of a chat request that cannot be used, but that it can do without.

    Returns:
        The reason for each removal, by the name of the field.
    """
    least = {"model": "", "messages": [{"role": ""}]}
    ignored = _remove_invalid(fields, _CHAT_HINTS, ChatRequest, least)
    if not fields.get("tools"):
        for name in ("tool_choice", "parallel_tool_calls"):
            if fields.pop(name, None) not in (None, "none", "auto", True, False):
                ignored[name] = "the request has no tools"
    wanted = fields.get("response_format")
    if isinstance(wanted, dict) and wanted.get("type", "text") == "text":
        del fields["response_format"]
        if any(value is not None for key, value in wanted.items() if key != "type"):
            ignored["response_format"] = 'its type is not "json_object" or "json_schema"'
    messages = fields.get("messages")
    for message in messages if isinstance(messages, list) else ():
        if isinstance(message, dict):
            keys = _remove_invalid(message, _MESSAGE_HINTS, _Message, {"role": ""})
            keys |= {k: "it is not supported" for k in _UNSUPPORTED_MESSAGE_KEYS if message.get(k)}
            ignored |= {f"{key} in a message": why for key, why in keys.items()}
    return ignored


def _remove_invalid(
    fields: dict[str, Any], names: Iterable[str], kind: type[msgspec.Struct], least: dict[str, Any]
) -> dict[str, str]:
    """Remove the named fields whose values `kind` rejects, and return the reason for each.

    Each value is tried alone, beside the required fields in `least`.
    """
    reasons = {}
    for name in filter(fields.__contains__, names):
        try:
            msgspec.convert(least | {name: fields[name]}, kind)
        except msgspec.ValidationError as error:
            del fields[name]
            reasons[name] = str(error)
    return reasons


def _call_warnings(messages: list[_Message]) -> list[str]:
    """Return a warning if the arguments of some earlier tool call cannot be decoded."""
    calls = (call.function for message in messages for call in message.tool_calls or ())
    return [
        f"the arguments of an earlier call of {call.name[:128]} cannot be read as JSON, as after "
        f"a cut at max_tokens, so the model sees their text under the key {_INVALID_ARGUMENTS}"
        for call in calls
        if call.decoded() == {_INVALID_ARGUMENTS: call.arguments}
    ][:1]


def _changes_nothing(name: str, value: Any, request: CommonRequest) -> bool:
    if name == "function_call":  # There is nothing to call, because `functions` is refused.
        return value in (None, "none", "auto")
    if name == "min_p" and request.temperature == 0:  # It never removes the likeliest token.
        return True
    if name == "logprobs":  # At `/v1/completions`, 0 asks for those of the sampled tokens.
        return value is None or value is False
    return value is None or name in NO_EFFECT or value == _NEUTRAL.get(name)


def _bad(message: str) -> InputError:
    return InputError("bad-request", message)


class _JsonSchema(msgspec.Struct):
    schema: dict[str, Any]


class _ResponseFormat(msgspec.Struct, forbid_unknown_fields=True):
    type: Literal["text", "json_object", "json_schema"] = "text"
    json_schema: _JsonSchema | None = None

    def __post_init__(self) -> None:
        if self.json_schema is not None and self.type != "json_schema":
            raise ValueError('json_schema needs the type "json_schema"')


class _Function(msgspec.Struct):
    name: ToolName
    parameters: dict[str, Any] | None = None
    strict: bool | None = None

    def __post_init__(self) -> None:
        if (self.parameters or {}).get("type", "object") != "object":
            raise ValueError('the parameters of a function must have the type "object"')

    def as_callable(self) -> CallableTool:
        """Return the tool with the schema of its arguments. One without parameters takes `{}`."""
        parameters = self.parameters or {"properties": {}}
        if parameters.get("properties") == {} and not parameters.get("required"):
            parameters = {"additionalProperties": False} | parameters
        return CallableTool(self.name, parameters, bool(self.strict))


class _Tool(msgspec.Struct, tag_field="type", tag="function"):
    function: _Function


class _NamedChoice(msgspec.Struct, tag_field="type", tag="function"):
    function: _Function


class _AllowedTools(msgspec.Struct):
    mode: Literal["auto", "required"]
    tools: list[_Tool]


class _AllowedChoice(msgspec.Struct, tag_field="type", tag="allowed_tools"):
    allowed_tools: _AllowedTools


_ToolChoice = _NamedChoice | _AllowedChoice
"""The forms of `tool_choice` that name tools."""


class _CalledFunction(msgspec.Struct):
    name: str
    arguments: str | dict[str, Any] | None = None

    def decoded(self) -> Any:
        """Return the decoded arguments, which is how chat templates expect them.

        Text that cannot be decoded is wrapped in an object. Many templates accept only an object,
        and completing the text would invent values, such as 12 for a 1234 that was cut off.
        """
        if not isinstance(self.arguments, str):
            return self.arguments or {}
        try:
            decoded = msgspec.json.decode(self.arguments or "{}")
            msgspec.msgpack.encode(decoded)  # The tokenizer's worker takes integers of 64 bits.
        except (*MALFORMED, OverflowError):
            return {_INVALID_ARGUMENTS: self.arguments}
        return decoded


class _ToolCall(msgspec.Struct, tag_field="type", tag="function"):
    function: _CalledFunction
    id: str | None = None

    def for_template(self) -> dict[str, Any]:
        """Return the call in the form that chat templates expect."""
        function = {"name": self.function.name, "arguments": self.function.decoded()}
        return {"id": self.id or "", "type": "function", "function": function}


class _Part(msgspec.Struct):
    """One element of a message's content list. Only text is supported."""

    type: str
    text: str | None = None
    refusal: Any = None


class _Message(msgspec.Struct):
    """One message. Other keys are ignored, since clients send whole responses back as history."""

    role: str
    content: str | list[_Part] | None = None
    name: str | None = None
    refusal: str | None = None
    reasoning_content: str | None = None
    tool_calls: list[_ToolCall] | None = None
    tool_call_id: str | None = None

    def for_template(self) -> dict[str, Any]:
        """Convert the message to the form that chat templates expect, with plain text content."""
        content = self.content or self.refusal or ""
        if not isinstance(content, str):
            if any(part.type not in ("text", "refusal") for part in content):
                raise _bad("not supported here: content other than text")
            texts = (text for part in content for text in (part.text, part.refusal))
            content = "\n".join(text for text in texts if text and isinstance(text, str))
        more = {
            "name": self.name,
            "reasoning_content": self.reasoning_content,
            "tool_calls": [call.for_template() for call in self.tool_calls or ()],
            "tool_call_id": self.tool_call_id,
        }
        role = "system" if self.role == "developer" else self.role
        return {"role": role, "content": content} | {key: more[key] for key in more if more[key]}
