"""Dry runs of resident programs, and the changes and bytes that the control API reports."""

import pytest

from protocols.cid import cid_of
from protocols.errors import MeshError
from sim import Simulation
from tests.cli.openapi_responses import check

pytestmark = pytest.mark.long

KEY = "kingfisher-4471-walnut"
CODE = b"import time\n\ndef watch(client):\n    time.sleep(86_400)\n"
MODEL = bytes(50_000)

STAR = {
    "members": ["ground", "s-1", "s-2"],
    "cables": [{"between": ["ground", "s-1"]}, {"between": ["ground", "s-2"]}],
    "duration": "1h",
}


@pytest.fixture
def mesh():
    with Simulation(STAR, allow_commands=True) as mesh:
        mesh.run_for(10)
        yield mesh


def order(mesh, path, code=CODE, *, dry_run=False, **keys):
    """Start or update a program with two files, which a dry run does not upload."""
    api = mesh.client("ground")._client
    files = {"fire.py": code, "model.bin": MODEL}
    spec = {
        "name": "fire",
        "kind": "command",
        "shards": [{"command": ["python"]}],
        "files": [{"path": name, "cid": cid_of(data)} for name, data in files.items()],
        "env": keys.pop("env", {}),
        "resident": {"function": "fire:watch", "healthy_after_s": 10},
    }
    if dry_run:
        keys = {"blob_sizes": {cid_of(data): len(data) for data in files.values()}, **keys}
    else:
        for data in files.values():
            api.put_blob(data)
    return api.post(path, spec=spec, dry_run=dry_run, **keys)


def start(mesh, **keys):
    return order(mesh, "/v1/residents", name="fire", **{"nodes": ["s-*"], **keys})


def stored(mesh):
    host = mesh._run.mesh.world.host("ground")
    return {key: row for key, row in host.rows.items() if "resident" in key}, host.blobs.view()


def test_a_dry_run_stores_nothing_and_answers_as_the_real_request_does(mesh):
    before = stored(mesh)
    tried = start(mesh, dry_run=True)
    check("/v1/residents/{name}", tried)
    assert stored(mesh) == before and mesh.client("ground").residents() == []
    assert tried["transfer_bytes"] == len(CODE) + len(MODEL)
    assert {"file model.bin added", "nodes added: s-1, s-2"} <= set(tried["changes"])
    assert start(mesh) | {"dry_run": True} == tried
    mesh.run_for(20)
    before = stored(mesh)
    edited = CODE + b"# edited\n"
    tried = order(mesh, "/v1/residents/fire/update", edited, dry_run=True)
    assert stored(mesh) == before and mesh.client("ground").resident("fire")["version"] == 1
    assert (tried["version"], tried["transfer_bytes"]) == (2, len(edited))
    assert tried["changes"] == ["file fire.py changed"]
    assert [node["state"] for node in tried["nodes"]] == ["ordered", "held"]
    real = order(mesh, "/v1/residents/fire/update", edited)
    assert (real["changes"], real["transfer_bytes"]) == (tried["changes"], len(edited))


def test_the_changes_contain_neither_an_old_secret_nor_a_new_one(mesh):
    start(mesh, secrets={"API_KEY": KEY}, env={"URL": f"https://{KEY}@example.org"})
    keys = {"secrets": {"API_KEY": "rotated-key"}, "env": {"URL": "https://rotated-key@b.example"}}
    tried = order(mesh, "/v1/residents/fire/update", dry_run=True, **keys)
    assert KEY not in str(tried) and "rotated-key" not in str(tried)
    assert tried["changes"] == [
        "URL changed from https://***@example.org to https://***@b.example",
        "secret API_KEY changed",
    ]


def test_a_dry_run_is_refused_for_what_would_stop_the_real_request(mesh):
    mesh._run.mesh.world.host("ground").blobs.ledger.bytes_max = 1 << 20
    model = cid_of(MODEL)
    for code, keys in {
        "blob-missing": {"dry_run": True, "blob_sizes": {model: 1}},
        "blob-too-large": {"dry_run": True, "blob_sizes": {model: 2 << 20}},
        "secret-missing": {"dry_run": True, "secrets": {"API_KEY": None}},
        "unknown-node": {"dry_run": True, "nodes": ["s-3"]},
        "usage": {"blob_sizes": {model: 1}},
    }.items():
        with pytest.raises(MeshError) as caught:
            start(mesh, **keys)
        assert caught.value.code == code
