"""Layouts, saved archives and registry references give an image's files, with plain layers."""

import gc
import gzip
import json
import subprocess
import sys
import tempfile
from compression import zstd
from pathlib import Path

import pytest

from meshd.host.images import sources
from meshd.host.images.config import DOCUMENT_BYTES_MAX, parse_config
from meshd.host.images.read import MANIFESTS_MAX, read_image
from protocols.errors import InputError
from protocols.jobspec import LAYERS_MAX
from tests.host.images.image_builder import (
    OCI,
    Image,
    Layout,
    blob_path,
    docker_files,
    file,
    layer,
    layout_files,
    needs,
    symlink,
    tagged,
    write_archive,
    write_folder,
    write_layout,
    write_tar,
)

LAYERS = [layer(file(f"f{kind}", kind), compression=kind) for kind in ("", "gzip", "zstd")]
APP = Image(LAYERS, {"Entrypoint": ["run"], "Cmd": ["it"], "Env": None}, "amd64")
ARM = Image([layer(file("arm"))], architecture="arm64", variant="v8")
OTHER = Image([layer(file("other"))], architecture="amd64")


def layers_of(reference: object, platform: str = "linux/amd64") -> list[bytes]:
    return [bytes(content) for content in read_image(str(reference))[platform].layers]


def refusal(reference: object, code: str = "bad-image") -> str:
    with pytest.raises(InputError) as raised:
        read_image(str(reference))
    assert raised.value.code == code, raised.value
    return raised.value.message


@pytest.fixture(autouse=True)
def scratch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The folder of temporary files. The real skopeo is hidden, so no registry can be contacted."""
    (tmp_path / "scratch").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "scratch"))
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.chdir(tmp_path)
    return tmp_path / "scratch"


@pytest.mark.parametrize("write", [write_layout, write_archive])
def test_layout_gives_its_configuration_and_plain_layers(write, tmp_path: Path) -> None:
    (tmp_path / "jobs").mkdir()
    write(tmp_path / "jobs" / "app", APP)
    [(platform, files)] = read_image("app", tmp_path / "jobs").items()
    assert (platform, files.command) == ("linux/amd64", ("run", "it"))
    assert bytes(files.config) == APP.config_json
    assert list(map(bytes, files.layers)) == [each.tar for each in LAYERS]


@pytest.mark.parametrize("compress", [gzip.compress, zstd.compress])
def test_compressed_archive_is_kept_only_while_it_is_used(compress, tmp_path, scratch) -> None:
    path = write_tar(tmp_path / "app.tgz", docker_files({"app:1": APP}))
    path.write_bytes(compress(path.read_bytes()))
    part = read_image(str(path))["linux/amd64"].layers[1].between(0, 600)
    gc.collect(0)
    assert bytes(part) == LAYERS[1].tar[:600]
    del part
    assert list(scratch.iterdir()) == []


def test_saved_layers_may_be_links_or_compressed(tmp_path: Path) -> None:
    files = docker_files({"app:1": APP})
    first, second, _ = json.loads(files["manifest.json"])[0]["Layers"]
    files["shared.tar"] = files.pop(first)
    files[second] = LAYERS[1].data
    path = write_tar(tmp_path / "app.tar", files, symlink(f"./{first}", "../shared.tar"))
    assert layers_of(path) == [each.tar for each in LAYERS]
    files[second] = OTHER.layers[0].data
    write_tar(path, files, symlink(first, "../shared.tar"))
    assert "does not match its digest" in refusal(path)


@needs("skopeo")
@pytest.mark.parametrize("transport", ["docker-archive", "oci-archive"])
def test_archives_of_the_library_behind_podman_are_read(transport, tmp_path, monkeypatch) -> None:
    monkeypatch.undo()
    layout = write_layout(tmp_path / "layout", OTHER)
    places = [f"oci:{layout}:latest", f"{transport}:{tmp_path}/app.tar:example.test/app:1"]
    subprocess.run(["skopeo", "--insecure-policy", "copy", "-q", *places], check=True)
    [only] = OTHER.layers
    assert layers_of(tmp_path / "app.tar:app:1") == [only.tar]


def test_nested_index_gives_the_saved_linux_platforms_without_attestations(tmp_path) -> None:
    layout = Layout()
    unknown = Image([], architecture="unknown", os="unknown").config_json
    statement = {
        "config": layout.blob(unknown, f"{OCI}.config.v1+json"),
        "layers": [layout.blob(b"{}", "application/vnd.in-toto+json")],
    }
    attestation = layout.blob(statement, f"{OCI}.manifest.v1+json")
    absent = [Image([layer(file(name))], architecture=name) for name in ("386", "s390x", "ppc64le")]
    seven = Image([], architecture="arm", variant="v7")
    images = [APP, OTHER, seven, Image([], os="windows"), *absent]
    manifests = [layout.manifest(image) for image in images]
    index = layout.index(attestation, *manifests, layout.index(layout.manifest(ARM)))
    files = layout.listing(tagged(index, "1"), attestation)
    del files["blobs/" + manifests[-1]["digest"].replace(":", "/")]
    del files[blob_path(absent[0].config_json)], files[blob_path(absent[1].layers[0].data)]
    path = write_tar(tmp_path / "app.tar", {**files, **docker_files({"app:1": APP})})
    assert sorted(read_image(str(path))) == ["linux/amd64", "linux/arm/v7", "linux/arm64"]
    assert layers_of(path) == [each.tar for each in LAYERS]


@pytest.mark.parametrize("kind", ["oci", "docker"])
def test_one_of_several_images_is_chosen_only_by_its_tag(kind: str, tmp_path: Path) -> None:
    images = {"docker.io/library/app:1": APP, "tool:1": OTHER, "my/tool:1": ARM}
    layout = Layout()
    listed = layout.listing(*(tagged(layout.manifest(images[name]), name) for name in images))
    write_tar(tmp_path / "all.tar", listed if kind == "oci" else docker_files(images))
    assert "several images (docker.io/library/app:1, tool:1, my/tool:1)" in refusal("all.tar")
    assert "several images" in refusal("all.tar:1")
    assert "no image with that tag" in refusal("all.tar:pp:1")
    assert len(layers_of("all.tar:app:1")) == 3
    assert list(read_image("all.tar:tool:1")) == ["linux/amd64"]


def test_index_may_list_one_image_under_two_tags_or_for_two_platforms(tmp_path: Path) -> None:
    layout = Layout()
    app, arm, other = map(layout.manifest, (APP, ARM, OTHER))
    tags = write_folder(tmp_path / "tags", layout.listing(tagged(app, "1"), tagged(app, "2")))
    assert len(layers_of(tags)) == 3
    assert len(read_image(str(write_folder(tmp_path / "flat", layout.listing(app, arm))))) == 2
    assert "several" in refusal(write_folder(tmp_path / "two", layout.listing(app, other)))


@pytest.mark.parametrize("files", [layout_files(APP, ARM), docker_files({"app:1": APP})])
def test_change_to_any_blob_is_refused(files: dict[str, bytes], tmp_path: Path) -> None:
    for name in files.keys() - {"index.json", "manifest.json", "oci-layout"}:
        path = write_tar(tmp_path / "app.tar", {**files, name: files[name] + b" "})
        assert f"{name} does not match its digest" in refusal(path)


@pytest.mark.parametrize(
    ("files", "reason"),
    [
        ({"bin/sh": b""}, "not `export`"),
        ({"index.json": b"[" * 5000}, "index.json is invalid"),
        ({"index.json": b'{"manifests": [{"digest": "sha256:../../x"}]}'}, "not a SHA-256"),
        ({"manifest.json": b'[{"Config": "../../x"}]'}, "x is missing"),
        ({"manifest.json": b"[]"}, "no complete image for Linux"),
        (layout_files(Image([], architecture="amd64", os="windows")), "only for windows/amd64"),
        (layout_files(Image([], {"Env": ["A=\0"]})), "NUL"),
        (layout_files(Image([], {"Cmd": "sh"})), "config.Cmd"),
    ],
)
def test_invalid_image_is_refused_with_the_reason(files, reason: str, tmp_path: Path) -> None:
    assert reason in refusal(write_tar(tmp_path / "app.tar", files))


def test_cut_or_foreign_file_is_refused(tmp_path: Path) -> None:
    path = write_archive(tmp_path / "app.tar", APP)
    path.write_bytes(path.read_bytes()[:2000])
    assert "ends in the middle" in refusal(path)
    path.write_text("FROM debian\n")
    assert "is not a tar archive" in refusal(path)


def test_limits_are_enforced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def reason(files: dict[str, bytes], *more) -> str:
        return refusal(write_tar(tmp_path / "app.tar", files, *more), "image-too-large")

    assert "layers" in reason(layout_files(Image(LAYERS[:1] * (LAYERS_MAX + 1))))
    assert "4 MiB" in reason({"index.json": bytes(DOCUMENT_BYTES_MAX + 1)})
    assert "65,536 MiB" in reason({}, file("huge", size=1 << 40))
    layout = Layout()
    index = layout.manifest(APP)
    for _ in range(MANIFESTS_MAX):
        index = layout.index(index, index)
    assert "manifests" in reason(layout.listing(index))
    monkeypatch.setattr(sources, "ARCHIVE_ENTRIES_MAX", 3)
    assert "3 entries" in reason(layout_files(APP))


def test_configuration_gives_the_execution_parameters() -> None:
    settings = {"Env": ["A=1"], "WorkingDir": "/app", "User": "7", "Entrypoint": None}
    config = parse_config(Image([], settings).config_json)
    assert (config.env, config.working_dir, config.user) == (("A=1",), "/app", "7")
    assert config.entrypoint == config.cmd == config.diff_ids == ()


FAKE_SKOPEO = """#!{python} -IS
import json, shutil, sys
with open("calls", "a") as calls:
    print(json.dumps(sys.argv[1:]), file=calls)
if "private" in sys.argv[-2]:
    sys.exit("unauthorized")
if "arm64" in sys.argv or "mainframe" in sys.argv[-2]:
    sys.exit("no image found in image index for architecture")
shutil.copytree("remote", sys.argv[-1].split(":")[1], dirs_exist_ok=True)
"""


@pytest.fixture
def skopeo_calls(tmp_path: Path) -> Path:
    write_layout(tmp_path / "remote", APP)
    write_folder(tmp_path, {"bin/skopeo": FAKE_SKOPEO.format(python=sys.executable).encode()})
    (tmp_path / "bin" / "skopeo").chmod(0o755)
    return tmp_path / "calls"


@pytest.mark.long
def test_registry_reference_is_fetched_through_skopeo(skopeo_calls, tmp_path, scratch) -> None:
    (tmp_path / "app").mkdir()
    assert layers_of("app:1") == [each.tar for each in LAYERS]
    calls = [json.loads(line) for line in skopeo_calls.read_text().splitlines()]
    assert [call[-3:-1] for call in calls] == [["--", "docker://app:1"]] * 2
    assert list(scratch.iterdir()) == []
    assert "unauthorized" in refusal("docker://example.test/private", "image-unavailable")
    assert "no image found" in refusal("example.test/mainframe", "image-unavailable")


@pytest.mark.parametrize(
    "text",
    ["ap.tar", "ap.tar.gz:1", "./app", "--debug", "a; b", "$(id)", "bin", "", "a\0", "~no/x"],
)
def test_text_that_is_no_reference_never_reaches_skopeo(text: str, skopeo_calls: Path) -> None:
    refusal(text, "missing-file")
    assert not skopeo_calls.exists()


def test_without_skopeo_the_error_says_how_to_save_the_image() -> None:
    message = refusal("example.test/app:1", "image-unavailable")
    assert "docker save -o image.tar example.test/app:1" in message
