"""A node runs the first entry of an image's index that its processor matches."""

import json
import subprocess
from itertools import permutations
from pathlib import Path

import pytest

from meshd.host.images import read
from meshd.host.images.config import parse_config
from meshd.host.images.read import read_image
from meshd.host.images.sources import open_source
from meshd.host.workers.node_images import own_platforms
from protocols.errors import InputError
from protocols.features import IMAGE
from protocols.jobspec import PLATFORMS_MAX
from protocols.platforms import image_for, image_platform_of, machine_platforms
from tests.host.images.image_builder import OCI, Layout, needs, tagged, write_folder

NEHALEM = {"cx16", "lahf_lm", "pni", "popcnt", "sse4_1", "sse4_2", "ssse3"}
HASWELL = NEHALEM | {"abm", "avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "movbe", "xsave"}


def fields(name: str) -> dict:
    return dict(zip(("os", "architecture", "variant"), ["linux", *name.split("/")], strict=False))


def entry(layout: Layout, listed: str, configured: str | None = None) -> dict:
    """Add an image whose command is its `listed` platform. An empty text states no platform."""
    configured = listed if configured is None else configured
    config = {"config": {"Cmd": [listed]}, "rootfs": {"type": "layers", "diff_ids": []}}
    config |= fields(configured) if configured else {}
    blob = layout.blob(json.dumps(config).encode(), f"{OCI}.config.v1+json")
    manifest = layout.blob({"config": blob, "layers": []}, f"{OCI}.manifest.v1+json")
    return manifest | ({"platform": fields(listed)} if listed else {})


def saved(path: Path, layout: Layout, *entries: dict) -> str:
    return str(write_folder(path, layout.listing(tagged(layout.index(*entries), "app"))))


def chosen(path: str, machine: str = "x86_64", flags: set[str] = NEHALEM) -> str | None:
    """Return the command of the entry that a machine runs."""
    features = sorted(IMAGE + name for name in machine_platforms(machine, flags))
    return next((each.command[0] for each in image_for(read_image(path), features).values()), None)


def test_first_entry_that_the_processor_can_run_is_chosen(tmp_path: Path) -> None:
    levels = ["amd64", "amd64/v2", "amd64/v3", "amd64/v4"]
    for number, order in enumerate(permutations(levels, 3)):
        layout = Layout()
        path = saved(tmp_path / str(number), layout, *(entry(layout, name) for name in order))
        for count, flags in ((1, HASWELL - {"popcnt"}), (2, NEHALEM), (3, HASWELL)):
            first = next((name for name in order if name in levels[:count]), None)
            assert chosen(path, flags=flags) == first


@pytest.mark.linux("the loader of glibc")
def test_own_levels_are_those_that_glibc_finds() -> None:
    loader = Path("/lib64/ld-linux-x86-64.so.2")
    text = subprocess.getoutput(f"{loader} --help")
    if "x86-64-v2" not in text:
        pytest.skip("needs glibc 2.33 on amd64")
    levels = [f"linux/amd64/v{n}" for n in (4, 3, 2) if f"x86-64-v{n} (supported" in text]
    assert own_platforms() == [*levels, "linux/amd64"]


@pytest.mark.parametrize(
    ("listed", "machine"),
    [
        ("amd64/v1", "x86_64"),
        ("x86_64", "x86_64"),
        ("arm64/v8", "aarch64"),
        ("arm64/v8.0", "aarch64"),
        ("aarch64/8", "aarch64"),
        ("arm", "armv7l"),
        ("arm/v6", "armv7l"),
        ("ppc64le/power8", "ppc64le"),
        ("riscv64/rva20u64", "riscv64"),
    ],
)
def test_each_spelling_of_a_platform_matches_its_machine(listed, machine, tmp_path: Path) -> None:
    layout = Layout()
    others = (entry(layout, name) for name in ("386", "arm64/v9", "arm/v8", "amd64/v9"))
    assert chosen(saved(tmp_path, layout, *others, entry(layout, listed)), machine) == listed


@needs("skopeo")
@pytest.mark.parametrize("machine", ["amd64", "arm64"])
def test_index_overrules_the_configuration_as_in_skopeo(machine: str, tmp_path: Path) -> None:
    layout = Layout()
    path = saved(tmp_path, layout, entry(layout, "arm64", "amd64"), entry(layout, "amd64"))
    command = ["skopeo", "--override-os=linux", f"--override-arch={machine}", "inspect", "--config"]
    config = json.loads(subprocess.check_output([*command, f"oci:{path}:app"]))
    assert [chosen(path, machine)] == config["config"]["Cmd"] == [machine]


def test_platform_may_stand_only_in_an_index_or_only_in_the_configuration(tmp_path: Path) -> None:
    layout = Layout()
    path = saved(tmp_path / "index", layout, entry(layout, "amd64", ""))
    parse_config(bytes(read_image(path)["linux/amd64"].config))  # A node accepts it.
    unlisted = entry(layout, "", "amd64")
    assert chosen(saved(tmp_path / "configuration", layout, unlisted)) == ""
    assert chosen(saved(tmp_path / "both", layout, unlisted, entry(layout, "amd64"))) == "amd64"
    nested = layout.index(unlisted) | {"platform": fields("arm64")}
    assert list(read_image(saved(tmp_path / "nested", layout, nested))) == ["linux/arm64"]
    variant = entry(layout, "amd64", "amd64/v3")
    assert list(read_image(saved(tmp_path / "variant", layout, variant))) == ["linux/amd64/v3"]
    with pytest.raises(InputError, match="missing required field `os`"):
        read_image(saved(tmp_path / "neither", layout, entry(layout, "", "")))


def test_attestation_is_never_run(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    layout = Layout()
    marked = {"annotations": {"vnd.docker.reference.type": "attestation-manifest"}}
    unknown = {"platform": {"os": "unknown", "architecture": "unknown"}}
    for number, mark in enumerate((marked, unknown)):
        entries = (entry(layout, "", "amd64") | mark, entry(layout, "arm64"))
        assert list(read_image(saved(tmp_path / str(number), layout, *entries))) == ["linux/arm64"]
    assert not caplog.messages


@pytest.mark.parametrize("system", ["linxu", "windows", "linux "])
def test_entry_for_another_system_is_named(
    system: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    layout = Layout()
    other = entry(layout, "amd64") | {"platform": {"os": system, "architecture": "amd64"}}
    with pytest.raises(InputError, match=f"only for {system}/amd64"):
        read_image(saved(tmp_path / "alone", layout, other))
    path = saved(tmp_path / "beside", layout, other, entry(layout, "arm64"))
    assert list(read_image(path)) == ["linux/arm64"]
    (warning,) = caplog.messages
    assert warning.startswith(f"{path}: its entries for '{system}/amd64' are skipped")


def test_of_too_many_platforms_those_of_nodes_are_kept(tmp_path: Path) -> None:
    layout = Layout()
    names = ["386", "arm/v7", "arm/v6", "arm/v5", "mips64le", "ppc64le", "riscv64", "s390x"]
    entries = (entry(layout, name) for name in (*names, "arm64/v8", "amd64/v2", "amd64"))
    image = read_image(saved(tmp_path, layout, *entries))
    assert len(image) == PLATFORMS_MAX
    assert set(map(image_platform_of, ("amd64", "amd64/v2", "arm64"))) <= image.keys()


@pytest.mark.parametrize(
    ("copies", "platforms"),
    [
        ({"amd64": "one", "arm64": "other"}, ["linux/amd64", "linux/arm64"]),
        ({"arm64": "other"}, ["linux/arm64"]),
        ({"amd64": "one", "arm64": "one"}, ["linux/amd64"]),
    ],
)
def test_copy_from_a_registry_has_the_architecture_that_selected_it(
    copies: dict[str, str], platforms: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    layout = Layout()
    entries = [
        tagged(entry(layout, build, "amd64") | {"platform": None}, architecture)
        for architecture, build in copies.items()
    ]
    find, _ = open_source(str(write_folder(tmp_path, layout.listing(*entries))), tmp_path)
    monkeypatch.setattr(read, "open_source", lambda *_: (find, None))
    assert list(read_image("app")) == platforms
