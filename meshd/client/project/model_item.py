"""Compares a served model with its table."""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial

from meshd.client.connection import Client, served_path
from meshd.client.models import BuiltModel, build_model, order_model
from meshd.client.options.model import ModelOptions
from meshd.client.project.described import DescribedWork
from meshd.client.project.item import ItemPlan, Planning, Record
from protocols.errors import InputError


def is_server(work: DescribedWork[ModelOptions]) -> bool:
    """Return whether a model is a user's own server, which has a command or an image."""
    if work.program:
        return work.is_command
    return work.options.server.container.image is not None


def packaged(
    client: Client, work: DescribedWork[ModelOptions], project: str, warn: Callable[[str], None]
) -> AbstractContextManager[BuiltModel]:
    """Return the context in which a model is packaged, as `build_model` or `build_server` does."""
    if is_server(work):
        from meshd.client.own_server import build_server

        return nullcontext(build_server(client, work, project, warn))
    if not work.program:
        model = "the model's file, folder or Hugging Face name"
        raise InputError("usage", f"give `program` {model}, or a server's command as a list")
    return build_model(client, work.name, work.program[0], work.options, work.folder, project, warn)


def plan(planning: Planning, item: ItemPlan, present: Record | None) -> None:
    """Compare a model's table with its `ServedModel` record, if the mesh serves it."""
    name = item.name
    if present and present["version"] is None:
        message = f"it was served at another daemon, and {present['keeper']} controls it"
        return item.needs(f"{message}; apply there, or rename yours", "show", name)
    work = DescribedWork.from_table(planning.file, "model", name)
    with work.naming_keys():
        context = packaged(planning.client, work, work.project, planning.warn)
        built = planning.files.enter_context(context)
        order = partial(order_model, planning.client, built, is_update=bool(present))
        planned = order(dry_run=True)
    item.propose(planned, partial(order, dry_run=False), is_new=not present)
    replicas = present["replicas"] if present else ()
    item.sends(built.package.blobs, built.request.get("server", {}).get("spec", {}))
    item.is_divided |= len(built.request.get("parts", ())) > 1
    item.goes_to((row["node_name"] for row in replicas), replicas)
    if present and item.action == "none" and present["rolled_back"]:
        message = (
            f"this version has failed to load ({present['update_code']}), so the old one goes on"
        )
        command = ("update", name, "--retry", *planning.project_option)
        item.needs(f"{message}; correct it, or try it again", *command)
    elif present and item.action == "none" and present["status"] == "failed":
        item.needs(f"it is not served: {present['message']}", "show", name)


def listing(client: Client) -> dict[str, Record]:
    return {row["name"]: row for row in client.get("/v1/served")}


def waiting(summary: Record) -> list[str]:
    loading = (row["node_name"] for row in summary["replicas"] if row["state"] == "loading")
    return sorted(set(loading))


def stop(client: Client, name: str) -> Record:
    return dict(client.post(f"{served_path(name)}/stop"))
