"""Names the platforms of Python wheels and container images, and decides which a node can run.

A wheel's platform is named as uv's `--python-platform` names it, such as "x86_64-manylinux_2_36" or
"aarch64-apple-darwin". A node advertises its own as the feature `platform.NAME`. An image's
platform is named as in the OCI specification, such as "linux/amd64", and advertised as
`image.NAME`. A node lists every variant that its processor has, such as "linux/amd64/v2", so
matching an image is a comparison of names in every release.
"""

import re
from collections.abc import Collection, Iterable

from protocols.features import IMAGE, PLATFORM, PYTHON, V12
from protocols.jobspec import Image, JobSpec

ANY_PYTHON = "py3"
"""The key without wheels in a job's `environments` that lets any daemon's own Python run the job.

Release 0.11.0 takes it for a platform that no node has, and so insists on the job's `python`.
"""

_MANYLINUX = re.compile(r"(\w+)-manylinux_2_([0-9]{1,3})")
"""Pattern of a Linux platform: its processor architecture and its minor version of glibc."""

_ARCHITECTURES = {
    "x86_64": "amd64",
    "x86-64": "amd64",
    "aarch64": "arm64",
    "armv7l": "arm/v7",
    "armhf": "arm/v7",
    "armel": "arm/v6",
    "i386": "386",
    "i686": "386",
}
"""The OCI name of each processor architecture that Linux or a builder of images names otherwise."""

_USUAL_NAMES = {
    "amd64/v1": "amd64",
    "arm64/v8": "arm64",
    "arm64/v8.0": "arm64",
    "ppc64le/power8": "ppc64le",
    "riscv64/rva20u64": "riscv64",
    "arm": "arm/v7",
}
"""The one name of each variant that has two. A variant that all processors have is omitted."""

_AMD64_LEVELS = {
    "v2": "cx16 lahf_lm pni popcnt sse4_1 sse4_2 ssse3",
    "v3": "abm avx avx2 bmi1 bmi2 f16c fma movbe xsave",
    "v4": "avx512bw avx512cd avx512dq avx512f avx512vl",
}
"""The flags of /proc/cpuinfo that each level of the x86-64 psABI adds to the level before it."""

_VARIANT_CHAINS = (
    ("linux/amd64", *(f"linux/amd64/{level}" for level in _AMD64_LEVELS)),
    ("linux/arm/v5", "linux/arm/v6", "linux/arm/v7", "linux/arm/v8"),
)
"""Sequences of platforms in which a processor for one also runs all those before it."""


def platform_in(features: Iterable[str]) -> str:
    """Return the platform that a node advertises among its features, or "" if it has none."""
    return next((name.removeprefix(PLATFORM) for name in features if name.startswith(PLATFORM)), "")


def pythons_in(features: Iterable[str]) -> list[str]:
    """Return the minor versions of Python among these features, each once and oldest first."""
    names = {name.removeprefix(PYTHON) for name in features if name.startswith(PYTHON)}
    versions = (name for name in names if re.fullmatch(r"[0-9]\.[0-9]{1,3}", name))
    return sorted(versions, key=lambda version: (version[0], len(version), version))


def substitutes_python(features: Collection[str]) -> bool:
    """Return whether a node runs a job that has `ANY_PYTHON` even if it lacks the job's Python."""
    return V12 in features and bool(pythons_in(features))


def required_python(spec: JobSpec) -> str | None:
    """Return the only version of Python that can run a job, or None if there is no such limit."""
    return None if ANY_PYTHON in (spec.environments or ()) else spec.python or None


def patch_in(features: Iterable[str], version: str) -> int:
    """Return the patch release of a minor version of Python, or 0 if a node does not list it."""
    pattern = re.compile(re.escape(PYTHON + version) + r"\.([0-9]{1,3})")
    return next((int(match[1]) for match in map(pattern.fullmatch, features) if match), 0)


def best_platform(platforms: Collection[str], own: str) -> str | None:
    """Return the platform whose wheels best suit a node on `own`, or None if it can run none.

    Wheels for an older glibc also run on a newer one (PEP 600).
    """
    if own in platforms:
        return own
    node = _MANYLINUX.fullmatch(own)
    usable = [
        (int(match[2]), match[0])
        for match in map(_MANYLINUX.fullmatch, platforms)
        if node and match and match[1] == node[1] and int(match[2]) <= int(node[2])
    ]
    return max(usable)[1] if usable else None


def image_platform_of(architecture: str, variant: str = "", system: str = "linux") -> str:
    """Return the one name of an OCI platform, whose architecture may be that of `uname -m`."""
    processor = _ARCHITECTURES.get(architecture.lower(), architecture.lower())
    if variant:
        prefix = "v" if variant[0].isdigit() else ""
        processor = f"{processor.partition('/')[0]}/{prefix}{variant.lower()}"
    return f"{system.lower()}/{_USUAL_NAMES.get(processor, processor)}"


def machine_platforms(machine: str, cpu_flags: Collection[str]) -> list[str]:
    """Return the platforms whose images a Linux machine runs, the most demanding first.

    Args:
        machine: The architecture, as `uname -m` gives it.
        cpu_flags: The processor's flags, as /proc/cpuinfo names them.
    """
    platform = image_platform_of(machine)
    if platform == "linux/amd64":
        for level, flags in _AMD64_LEVELS.items():
            if not all(flag in cpu_flags for flag in flags.split()):
                break
            platform = image_platform_of(machine, level)
    return implied_platforms(platform)


def implied_platforms(platform: str) -> list[str]:
    """Return a platform, followed by the lower variants that its processors also run."""
    for chain in _VARIANT_CHAINS:
        if platform in chain:
            return list(chain[chain.index(platform) :: -1])
    return [platform]


def image_platforms_in(features: Iterable[str]) -> list[str]:
    """Return the platforms whose container images a node with these features runs."""
    return [name.removeprefix(IMAGE) for name in features if name.startswith(IMAGE)]


def image_for(image: Image, features: Iterable[str]) -> Image:
    """Return the one entry of an image that a node with these features runs, or {} if none.

    Of several variants that fit, it is the highest, whose name sorts last.
    """
    fitting = sorted(image.keys() & image_platforms_in(features), reverse=True)
    return {name: image[name] for name in fitting[:1]}
