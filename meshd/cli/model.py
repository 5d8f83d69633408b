"""The `meshd model` commands, which list, inspect and stop served models."""

from collections.abc import Iterator
from typing import Annotated, Any

from meshd.base.options import Argument, Option
from meshd.cli.output import (
    Columns,
    Home,
    Json,
    format_ms,
    print_fields,
    print_outcome,
    print_records,
    print_table,
)
from meshd.client.connection import Client, served_path
from meshd.client.options.completion import complete_model
from meshd.client.options.resident import OnlyNode
from meshd.client.residents import matches_node
from meshd.host.adapters.terminal import print_json, print_line, print_status, print_warning

HANDOVERS_SHOWN = 10
"""Number of most recent handovers that `meshd model show` lists."""

Name = Annotated[
    str,
    Argument(
        metavar="MODEL",
        help="Name of a served model, as listed by `meshd model ls`.",
        autocompletion=complete_model,
    ),
]

_WHY = {"begun": "first", "left": "the one before left", "lost": "the one before was lost"}
"""Text for the WHY column of `meshd model show`, by the reason code of a handover."""


def ls(home: Home = None, json: Json = False) -> None:
    """List the models that are served in the mesh.

    Example: meshd model ls
    """
    models = Client(home).get("/v1/served", {"ask": "true"})
    if json:
        return print_json(models)
    print_table(
        ("MODEL", "KIND", "CONTROLLER", "STATUS", "OVER", "NOW ON", "CLIENTS", "HAND-OVERS"),
        [(row["name"], row["kind"], row["keeper"], *_state(row)) for row in models],
        "no models; serve one with: meshd model serve MODEL --region CITY",
    )
    for model in models:
        _warn_of_conflict(model)
        if model.get("rolled_back"):
            print_warning(f"{model['name']}: {rollback_text(model)}")
        if model["status"] == "elsewhere" and not model.get("report"):
            print_warning(
                f"{model['name']}: its controller gave no report, because it is out of reach; "
                f"run this command at {model['keeper']}"
            )


def _warn_of_conflict(model: dict[str, Any]) -> None:
    if model.get("code") == "name-conflict":
        print_warning(f"{model['name']}: {model['message']}")


def _state(model: dict[str, Any]) -> tuple[object, ...]:
    """Return the status columns of `meshd model ls`, as far as the model's controller gave them."""
    if report := model.get("report"):
        places = ", ".join(report["over"]) or None
        counts = report["client_count"], report["hand_over_count"]
        return report["status"], places, ", ".join(report["serving"]) or None, *counts
    if model["status"] == "elsewhere":
        return "unknown", None, None, None, None
    nodes = ", ".join(row["node_name"] for row in model["replicas"] if row["role"] == "serving")
    counts = len(model["clients"]), model["hand_over_count"]
    return model["status"], ", ".join(model["over"]) or None, nodes or None, *counts


def show(name: Name, home: Home = None, json: Json = False) -> None:
    """Show the replicas, clients and handovers of a model.

    Example: meshd model show digits
    """
    model = Client(home).get(served_path(name))
    if json:
        return print_json(model)
    fields = [("model", f"{model['name']} ({model['kind']})"), ("controller", model["keeper"])]
    fields += _version_fields(model)
    if model["status"] == "elsewhere":
        print_fields(fields)
        _warn_of_conflict(model)
        return print_status(f"its replicas and clients are known at {model['keeper']}")
    state = ": ".join(filter(None, (model["status"], model["message"])))
    print_fields([*fields, ("status", state), ("over", ", ".join(model["over"]) or None)])
    print_line("")
    columns: Columns = {
        "STAGE": "stage",
        "NODE": "node_name",
        "ROLE": "role",
        "STATE": "state",
        "VERSION": lambda row: row.get("version"),
        "BUSY": lambda row: f"{row['busy']:.0%}",
        "BATCHES": lambda row: {True: "yes", False: "no"}.get(row["batches"]),
        "TAKES OVER AT": "switch_at",
    }
    print_records(model["replicas"], columns, "no node has it")
    print_line("")
    columns = {
        "CLIENT": "node_name",
        "ANSWERS": "answers",
        "SERVED BY": "served_by",
        "HAND-OVERS": "hand_overs",
        "LONGEST GAP": lambda row: format_ms(row["gap_ms_max"], 0),
    }
    print_records(model["clients"], columns, "no client has used it in the last minute")
    print_line("")
    columns = {
        "AT": "at",
        "PLACE": lambda r: r["place"] or None,
        "STAGE": "stage",
        "FROM": "before",
        "TO": "after",
        "WHY": lambda r: _WHY[r["why"]],
    }
    print_records(model["hand_overs"][-HANDOVERS_SHOWN:], columns, "no hand-over yet")


def _version_fields(model: dict[str, Any]) -> list[tuple[str, str]]:
    """Return the lines about the version that answers, and about a later one that does not."""
    if not model.get("version"):
        return []
    answering = model["previous"] or model
    fields = [("served from", model["origin"])]
    fields += [("project", model["project"])] * bool(model["project"])
    fields += [("version", str(answering["version"])), ("program", _program_text(answering))]
    if model["rolled_back"]:
        fields.append(("update", rollback_text(model)))
    elif model["previous"]:
        why = model["update_message"] or "it is being loaded"
        fields.append(("update", f"version {model['version']}, {_program_text(model)}: {why}"))
    return fields


def _program_text(version: dict[str, Any]) -> str:
    return f"{version['program'] or 'unnamed'} ({version['program_hash']})"


def rollback_text(model: dict[str, Any]) -> str:
    """Return the sentence that says which version of a model was rolled back, and why."""
    failed = f"version {model['version']} ({model['program'] or model['program_hash']})"
    goes_on = f"version {model['previous']['version']} goes on"
    return f"{failed} was rolled back, and {goes_on}: {model['update_message']}"


def logs(name: Name, node: OnlyNode = None, home: Home = None, json: Json = False) -> None:
    """Print the end of a server's log on each node, also of versions that have failed.

    Example: meshd model logs chat --on s-1-1
    """
    rows = Client(home).get(f"{served_path(name)}/logs")
    rows = [row for row in rows if node is None or matches_node(row, [node])]
    if json:
        return print_json(rows)
    if not rows:
        return print_status(f"{name} has written nothing{f' on {node}' if node else ''}")
    print_line(*log_lines(rows))


def log_lines(rows: list[dict[str, Any]]) -> Iterator[str]:
    """Yield the lines of `ServerLog` records. Each begins with its node, so it can be filtered."""
    for row in rows:
        name = row["node_name"]
        yield f"{name}: version {row['version']}, reported at {row['time']}"
        yield from (f"{name} | {line}" for line in row["text"].splitlines())


def endpoint(
    port: Annotated[
        int | None,
        Option(
            "--port",
            min=0,
            max=65_535,
            help="Local port on which the daemon serves the API. Default: 7328.",
        ),
    ] = None,
    new_key: Annotated[
        bool, Option("--new-key", help="Generate a new API key and invalidate the old one.")
    ] = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Print the URL and key of the OpenAI-compatible API.

    Any daemon can serve this API for all language models and servers in the mesh. A server's other
    paths are below /models/NAME/ at the same port. The key grants access to nothing else.

    Example: meshd model endpoint
    """
    answer = Client(home).post("/v1/endpoint", port=port, new_key=new_key)
    if json:
        return print_json(answer)
    print_fields(list(answer.items()))


def stop(name: Name, home: Home = None, json: Json = False) -> None:
    """Stop serving a model and unload it from all nodes.

    Example: meshd model stop digits
    """
    answer = Client(home).post(f"{served_path(name)}/stop")
    print_outcome(answer, f"{answer['name']} is no longer served", json)
