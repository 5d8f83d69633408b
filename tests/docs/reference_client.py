"""Generates the page of the client's methods from their signatures and docstrings."""

import inspect
import re
import textwrap
from annotationlib import Format
from collections.abc import Callable
from typing import Any

from meshd.client import Letter, Mesh
from tests.docs.markdown_tables import ROOT, anchor, code, field_docs, page, table

INTRODUCTION = """\
These are the methods of `Mesh`, which `help(Mesh)` shows too. `AsyncMesh` has the same ones, with
[a few differences](python.md#asyncmesh). The [guide](../guide/python.md) has examples, and
[Errors](errors.md) explains the codes."""
"""The opening text of the page."""

SECTIONS = {
    "The node and its links": (
        "../guide/mesh.md",
        "status nodes peers connect disconnect ping route events",
    ),
    "On board": (
        "../guide/python.md#position-contacts-and-saved-state",
        "position contacts folder",
    ),
    "Letters": ("../guide/letters.md", "send letter receive receive_one read take remove_letter"),
    "Jobs": ("../guide/jobs.md", "submit run jobs job wait logs cancel retry remove_job"),
    "Results": ("../guide/python.md#jobs", "result values partial_result save_result outputs"),
    "Published files": ("../guide/files.md", "publish files unpublish save_blob"),
    "Standing jobs": ("../guide/passes.md", "start_standing follow stop_standing"),
    "Stateful services": (
        "../guide/services.md",
        "start_service ask_service update_service services service service_logs service_state "
        "stop_service remove_service",
    ),
    "Resident programs": (
        "../guide/residents.md",
        "start_resident update_resident revert_resident resident_history "
        "residents resident resident_logs stop_resident "
        "remove_resident exec_resident heartbeat",
    ),
    "Projects": ("projects.md", "diff apply"),
    "Python calls": ("executor.md#arguments-of-an-executor", "executor"),
    "Served models": ("../guide/models.md", "infer frame_channel"),
}
"""The page that explains each section's subject, and the section's methods."""

PART = re.compile(r"^(Args|Returns|Yields|Raises):\n", re.MULTILINE)
"""The heading of a part of a docstring in Google's style."""


def render() -> str:
    """Return the page as Markdown."""
    contents = [
        (f"[{title}]({guide})", ", ".join(map(_link, names.split())))
        for title, (guide, names) in SECTIONS.items()
    ]
    parts = [INTRODUCTION, table(("subject and its guide", "methods"), contents)]
    parts += ["## The client", *_describe(Mesh, Mesh.__init__)]
    for title, (_, names) in SECTIONS.items():
        parts.append(f"## {title}")
        for name in names.split():
            parts += [f"### `Mesh.{name}`", *_describe(function_of(name), function_of(name))]
    fields = [(code(name), text) for name, text in field_docs(Letter).items()]
    parts += ["## Fields of a `Letter`", table(("field", "meaning"), fields)]
    text = _link_records("\n\n".join(parts))
    return page("Methods of the client", "the docstrings in `meshd/client`", text)


def function_of(name: str) -> Callable[..., Any]:
    """Return the function behind a method or a property of `Mesh`."""
    member = getattr(Mesh, name)
    return member.fget if isinstance(member, property) and member.fget else member


def parts_of(documented: object) -> dict[str, str]:
    """Return the parts of a docstring by their headings. The opening text has the heading ""."""
    opening, *rest = PART.split(inspect.getdoc(documented) or "")
    return {"": opening} | dict(zip(rest[::2], map(textwrap.dedent, rest[1::2]), strict=True))


def entries(part: str) -> dict[str, str]:
    """Return the text of each argument or exception that a part of a docstring lists."""
    found = re.findall(r"^([\w*]+): (.*(?:\n +.*)*)", part, re.MULTILINE)
    return {name: _one_line(text) for name, text in found}


def _describe(documented: Any, function: Callable[..., Any]) -> list[str]:
    """Return the paragraphs for a class or a method, whose arguments are those of `function`."""
    parts = parts_of(documented)
    paragraphs = [f"```text\n{_usage(documented.__name__, function)}\n```"]
    paragraphs += map(_one_line, parts[""].strip().split("\n\n"))
    if arguments := entries(parts.get("Args", "")):
        rows = [(code(name), text) for name, text in arguments.items()]
        paragraphs.append(table(("argument", "meaning"), rows))
    results = [key for key in ("Returns", "Yields") if key in parts]
    outcomes = [f"**{key}:** {_one_line(parts[key])}" for key in results]
    for error, text in entries(parts.get("Raises", "")).items():
        outcomes.append(f"**Raises `{error}`:** {text}")
    if outcomes:
        paragraphs.append("\n".join(f"- {each}" for each in outcomes))
    return paragraphs


def _usage(name: str, function: Callable[..., Any]) -> str:
    """Return a signature without `self`, with one argument on each line if it is long."""
    signature = inspect.signature(function, annotation_format=Format.STRING)
    result = signature.return_annotation
    if isinstance(getattr(Mesh, name, None), property):
        return f"{name}: {result}"
    arguments = []
    for each in list(signature.parameters.values())[1:]:
        if each.kind is each.KEYWORD_ONLY and "*" not in arguments:
            arguments.append("*")
        text = f"{'**' * (each.kind is each.VAR_KEYWORD)}{each.name}: {each.annotation}"
        if each.default is not each.empty:
            text += " = ..." if callable(each.default) else f" = {each.default!r}"
        arguments.append(text)
    ending = "" if result == "None" else f" -> {result}"
    line = f"{name}({', '.join(arguments)}){ending}"
    if len(line) <= 88:
        return line
    return "\n".join([f"{name}(", *(f"    {each}," for each in arguments), f"){ending}"])


def _link(name: str) -> str:
    return f"[`{name}`]({anchor(f'Mesh.{name}')})"


def _link_records(text: str) -> str:
    """Link each name of a record to its fields on the page of the HTTP API."""
    api = (ROOT / "docs/reference/http-api.md").read_text(encoding="utf-8")
    for name in set(re.findall(r"(?m)^### (\w+)$", api)) - {"Job", "Letter"}:
        text = text.replace(f"`{name}`", f"[`{name}`](http-api.md{anchor(name)})")
    return text.replace("docs/reference/http-api.md", "the [HTTP API](http-api.md#records)")


def _one_line(text: str) -> str:
    """Join the lines of a text, and keep Markdown from reading a pattern's `*` as emphasis."""
    return re.sub(r'"([^"`\s]*\*[^"`\s]*)"', r'`"\1"`', " ".join(text.split()))
