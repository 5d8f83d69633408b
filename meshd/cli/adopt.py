"""The `meshd operator adopt` command, which gives an operator to a mesh that has none."""

import os
from pathlib import Path
from typing import Annotated

from meshd.base.options import Argument, Option
from meshd.cli.operator import FOLDER_VARIABLE, At, Folder, Lifetime, folder_of, terms_of
from meshd.cli.out_option import is_stdout
from meshd.cli.output import Json, format_count, print_outcome
from meshd.host.adapters.address import parse_node_id
from meshd.host.adapters.home_folder import home_folder
from meshd.host.adapters.output_file import write_file
from meshd.host.adapters.terminal import print_bytes, print_status
from protocols.certificate import ELEMENTS
from protocols.errors import InputError
from protocols.types import NodeId


def adopt(
    nodes: Annotated[
        list[str],
        Argument(
            metavar="NODE",
            help="Id of each node of the mesh, as ID=SITE if it is a satellite or a ground "
            "station. `meshd doctor` prints those that it knows.",
        ),
    ],
    operator: Folder = None,
    lifetime: Lifetime = None,
    at: At = None,
    out: Annotated[
        str, Option("--out", "-o", help="File to write, or - for stdout.")
    ] = "adopted.toml",
    json: Json = False,
) -> None:
    """Certify all nodes of a mesh that was open, in one file.

    Copy the file to adopted.toml in the home of each node when you upgrade it. From its next start,
    that node lets in only these nodes, whichever release they run, and those that you invite. The
    certificates have the role `elements`, as every node of an open mesh had.

    Example: meshd operator adopt 12D3KooW...=London 12D3KooW...=iridium-1-1
    """
    from meshd.host.adapters.certificate_authority import CARD, CertificateAuthority
    from meshd.host.adapters.personal_operator import ensure_personal
    from meshd.host.adapters.trust_files import ADOPTED, adoption_text
    from meshd.host.adapters.user_files import read_user_settings

    sites = _parse_nodes(nodes)
    to_stdout = is_stdout(out, json=json)
    is_given = operator or os.environ.get(FOLDER_VARIABLE)
    folder = folder_of(operator) if is_given else ensure_personal(home_folder())
    with CertificateAuthority.locked(folder) as authority:
        signed = authority.certify_all(sites, *terms_of(authority, [ELEMENTS], at, lifetime))
    certificates = {issued.node: sealed for sealed, issued in signed}
    data = adoption_text(read_user_settings(folder / CARD), certificates).encode()
    if to_stdout:
        print_bytes(data)
        return
    write_file(Path(out), [data])
    facts = {"operator": authority.id, "nodes": list(sites), "file": out}
    print_outcome(facts, f"certified {format_count(len(sites), 'node')} in {out}", json)
    print_status(f"copy it to {ADOPTED} in the home of each node, before its next start")


def _parse_nodes(words: list[str]) -> dict[NodeId, str]:
    """Return the site of each node, which is "" if it has none."""
    sites: dict[NodeId, str] = {}
    for word in words:
        text, _, site = word.partition("=")
        if sites.setdefault(parse_node_id(text), site) != site:
            raise InputError("usage", f"{text} is given with two sites; keep one of them")
    return sites
