"""Reads an OCI layout, or an archive of `docker save` or `podman save`, and verifies it."""

import logging
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from meshd.host.images.config import DOCUMENT_BYTES_MAX, ImageConfig, parse_config, parse_document
from meshd.host.images.layers import (
    IMAGE_BYTES_MAX,
    DigestCheck,
    ImageBudget,
    Layer,
    checked_digest,
)
from meshd.host.images.plain_layers import plain_layer
from meshd.host.images.sources import FETCHED_ARCHITECTURES, FindFile, open_source
from meshd.host.images.tar_stream import is_compressed
from meshd.host.jobfiles.content import Content
from protocols.errors import InputError
from protocols.jobspec import LAYERS_MAX, PLATFORMS_MAX
from protocols.platforms import image_platform_of, implied_platforms

MANIFESTS_MAX = 256
"""Maximum number of indexes and manifests that are read from one layout or archive."""

_NAME_ANNOTATIONS = ("io.containerd.image.name", "org.opencontainers.image.ref.name")
"""The annotations in which an index gives the names of an image."""

_ATTESTATION = ("vnd.docker.reference.type", "attestation-manifest")
"""The annotation with which BuildKit marks an entry of an index that is not to be run."""

_CONFIG_TYPES = (
    "application/vnd.oci.image.config.v1+json",
    "application/vnd.docker.container.image.v1+json",
)
"""The media types of an image's configuration. Signatures and other artifacts have others."""


@dataclass(frozen=True, slots=True)
class ImageFiles:
    """An image for one platform, as lazy contents."""

    config: Content
    """The configuration. If it names no platform, that of the index has been added."""
    layers: tuple[Content, ...]
    """The layers, lowest first, as `plain_layer` returns those that are compressed."""
    command: tuple[str, ...]
    """The command that the image runs by default: its `Entrypoint` followed by its `Cmd`."""


def read_image(reference: str, folder: Path = Path()) -> dict[str, ImageFiles]:
    """Read an image, verify its digests, and return its files for each Linux platform.

    If it has more platforms than a job can carry, those on which meshd runs are kept first.
    Entries for other operating systems are skipped, with a warning to the logger `meshd`.
    Temporary files are removed when the returned contents are no longer referenced.

    Args:
        reference: The path of a layout or an archive, followed by `:TAG` if it holds several
            images, or a reference to a registry, which is fetched with skopeo.
        folder: The folder in which a relative path starts.

    Raises:
        InputError: "missing-file", "unreadable-file", "image-unavailable", "image-too-large", or
            "bad-image" if the image is damaged, ambiguous or not for Linux.
    """
    find, tag = open_source(reference, folder)
    try:
        images = _Catalog(find).images()
        chosen = _as_fetched(images) if tag is None else _choose(images, tag)
        listed = [build for image in chosen for build in image.builds]
        builds = _complete(listed, find)
        _warn_of_other_systems(reference, listed)
        return {build.platform: _files(build, find) for build in _first_matches(builds)}
    except InputError as error:
        raise InputError(error.code, f"{reference}: {error.message}") from None


class _Platform(msgspec.Struct, frozen=True):
    """The fields that name a platform, in an entry of an index or in a configuration."""

    os: str | None = None
    architecture: str | None = None
    variant: str | None = None

    def name(self, variant: str | None = None) -> str:
        """Return the platform's name, with `variant` if it has none of its own."""
        system = self.os or "unknown"
        return image_platform_of(self.architecture or "", self.variant or variant or "", system)

    @property
    def is_stated(self) -> bool:
        return bool(self.os and self.architecture)


class _Descriptor(msgspec.Struct, rename="camel"):
    digest: str
    media_type: str = ""
    platform: _Platform | None = None
    annotations: dict[str, str] | None = None

    @property
    def path(self) -> str:
        return "blobs/" + checked_digest(self.digest).replace(":", "/")


class _Manifest(msgspec.Struct):
    """An index, which has `manifests`, or a manifest, which has the other fields."""

    manifests: list[_Descriptor] | None = None
    config: _Descriptor | None = None
    layers: list[_Descriptor] | None = None


class _SavedImage(msgspec.Struct, rename="pascal"):
    """An entry in the manifest.json of `docker save`."""

    config: str
    layers: list[str] | None = None
    repo_tags: list[str] | None = None


class _Build(NamedTuple):
    """An image for one platform, whose layers have not been read."""

    data: bytes
    config: ImageConfig
    layers: tuple[tuple[str, str], ...]
    """The path of each layer and the digest of its file, or "" if the format gives none."""
    platform: str
    is_listed: bool
    """Whether an index names the platform, and not only the configuration."""


class _Named(NamedTuple):
    names: tuple[str, ...]
    builds: tuple[_Build, ...]


class _Catalog:
    """Lists the images in a layout or an archive from their JSON documents."""

    def __init__(self, find: FindFile) -> None:
        self._find = find
        self._manifests = 0

    def images(self) -> list[_Named]:
        if self._find("index.json") is not None:
            index = parse_document(self._read("index.json"), _Manifest, "index.json")
            if index.manifests or self._find("manifest.json") is None:
                images = map(self._indexed, index.manifests or ())
                return [image for image in images if image.builds]
        if self._find("manifest.json") is None:
            message = "it has no index.json or manifest.json; use `docker save`, not `export`"
            raise InputError("bad-image", message)
        saved = parse_document(self._read("manifest.json"), list[_SavedImage], "manifest.json")
        return [self._saved(image) for image in saved]

    def _indexed(self, descriptor: _Descriptor) -> _Named:
        annotations = descriptor.annotations or {}
        names = tuple(annotations[key] for key in _NAME_ANNOTATIONS if key in annotations)
        return _Named(names, tuple(self._builds(descriptor)))

    def _builds(
        self, descriptor: _Descriptor, listed: _Platform | None = None, is_nested: bool = False
    ) -> Iterator[_Build]:
        """Yield the images below an index or a manifest, without attestations and artifacts.

        Args:
            listed: The platform of the enclosing index, which holds for an entry that names none.
        """
        self._count()
        if not re.search(r"manifest|index|^$", descriptor.media_type):
            return
        if _ATTESTATION in (descriptor.annotations or {}).items():
            return
        if descriptor.platform and descriptor.platform.is_stated:
            listed = descriptor.platform
        manifest = parse_document(self._blob(descriptor), _Manifest, descriptor.path)
        for child in manifest.manifests or ():
            # `docker save` keeps the whole index, but only the platforms that were pulled.
            if self._find(child.path) is not None:
                yield from self._builds(child, listed, is_nested=True)
        layers = manifest.layers or ()
        is_image = all(re.search(r"\btar\b|^$", layer.media_type) for layer in layers)
        if is_image and manifest.config and manifest.config.media_type in _CONFIG_TYPES:
            if is_nested and self._find(manifest.config.path) is None:
                return
            data = self._blob(manifest.config)
            files = tuple((layer.path, layer.digest) for layer in layers)
            yield _parse_build(data, files, listed)

    def _saved(self, image: _SavedImage) -> _Named:
        self._count()
        digest = re.search(r"([0-9a-f]{64})(\.json)?$", image.config)
        data = self._read(image.config, f"sha256:{digest[1]}" if digest else "")
        files = tuple((path, "") for path in image.layers or ())
        return _Named(tuple(image.repo_tags or ()), (_parse_build(data, files, None),))

    def _count(self) -> None:
        self._manifests += 1
        if self._manifests > MANIFESTS_MAX:
            raise InputError("image-too-large", f"it has more than {MANIFESTS_MAX} manifests")

    def _blob(self, descriptor: _Descriptor) -> bytes:
        return self._read(descriptor.path, descriptor.digest)

    def _read(self, path: str, digest: str = "") -> bytes:
        content = _required(self._find, path)
        if content.size > DOCUMENT_BYTES_MAX:
            message = f"{path} is larger than the limit of {DOCUMENT_BYTES_MAX >> 20} MiB"
            raise InputError("image-too-large", message)
        data = bytes(content)
        _verify(Content.of(data), digest, path)
        return data


def _parse_build(
    data: bytes, layers: tuple[tuple[str, str], ...], listed: _Platform | None
) -> _Build:
    """Parse a configuration, and give the build the platform that its index has `listed`.

    The index takes precedence, because a cross-build often leaves the builder's platform in the
    configuration. If both name one architecture, the configuration may add the variant.
    """
    what = "the image's configuration"
    own = parse_document(data, _Platform, what)
    if listed is None:
        return _Build(data, parse_config(data), layers, own.name(), is_listed=False)
    if own.os is None or own.architecture is None:  # Nodes require both fields.
        fields = {"os": listed.os, "architecture": listed.architecture}
        data = msgspec.json.encode(parse_document(data, dict[str, Any], what) | fields)
    is_same = _architecture(own.name()) == _architecture(listed.name())
    platform = listed.name(own.variant if is_same else None)
    return _Build(data, parse_config(data), layers, platform, is_listed=True)


def _architecture(platform: str) -> str:
    return platform.split("/")[1]


def _as_fetched(images: list[_Named]) -> list[_Named]:
    """Give each image from a registry the architecture for which the registry's index lists it.

    skopeo drops that index, but each copy is named after the architecture that selected it. An
    image without an index is copied for every architecture, and only its configuration counts.
    """
    if len(images) > 1 and len({image.builds for image in images}) == 1:
        return images

    def listed(build: _Build, names: tuple[str, ...]) -> _Build:
        for name in names:
            if name in FETCHED_ARCHITECTURES and name != _architecture(build.platform):
                return build._replace(platform=image_platform_of(name))
        return build

    return [
        _Named(names, tuple(listed(each, names) for each in builds)) for names, builds in images
    ]


def _choose(images: list[_Named], tag: str) -> list[_Named]:
    """Return the entries that make up the one image that has `tag`, or the only image."""
    exact = [image for image in images if tag in image.names]
    chosen = exact or [image for image in images if not tag or _has_tag(image, tag)]
    distinct = list({_contents(image): image for image in chosen}.values())
    platforms = [{build.platform for build in image.builds} for image in distinct]
    are_disjoint = sum(map(len, platforms)) == len(set().union(*platforms))
    # An index may list the platforms of one image directly, all under one name or under none.
    is_one = len({image.names for image in distinct}) == 1 and are_disjoint
    if is_one or not images:
        return distinct
    names = ", ".join(image.names[0] if image.names else "one without a tag" for image in images)
    if not chosen:
        raise InputError("bad-image", f"it has no image with that tag, only {names[:1000]}")
    message = f"it holds several images ({names[:1000]}); choose one as PATH:TAG, or save one alone"
    raise InputError("bad-image", message)


def _contents(image: _Named) -> tuple[_Build, ...]:
    """Return what two tags of one image have in common, though only one may list a platform."""
    return tuple(build._replace(is_listed=False) for build in image.builds)


def _has_tag(image: _Named, tag: str) -> bool:
    """Return whether `tag` is a name of the image, or its end, as `app:1` and `1` are."""
    endings = (f"/{tag}", f":{tag}", f"/{tag}:latest")
    return any(f"/{name}".endswith(endings) for name in image.names)


def _complete(builds: list[_Build], find: FindFile) -> list[_Build]:
    """Return the builds for Linux whose layers were saved, or all for Linux if none has them."""
    linux = [build for build in builds if build.platform.startswith("linux/")]
    if not linux:
        platforms = ", ".join(dict.fromkeys(build.platform for build in builds))
        others = f", only for {platforms[:200]}" if builds else ""
        raise InputError("bad-image", f"it holds no complete image for Linux{others}")
    return [build for build in linux if all(find(path) for path, _ in build.layers)] or linux


def _warn_of_other_systems(reference: str, builds: list[_Build]) -> None:
    """Name the entries that are not for Linux. BuildKit lists attestations as unknown/unknown."""
    platforms = dict.fromkeys(b.platform for b in builds if b.platform != "unknown/unknown")
    if others := ", ".join(each for each in platforms if not each.startswith("linux/")):
        message = '%s: its entries for %r are skipped; nodes run only those whose "os" is "linux"'
        logging.getLogger("meshd").warning(message, reference, others[:200])


def _first_matches(builds: list[_Build]) -> list[_Build]:
    """Return the builds that are the first match for some processor, as many as a job can carry.

    The specification prefers the first entry of an index that matches. A variant that follows a
    lower one is therefore never used, and among the rest the highest that fits is the first match.
    As in containerd, entries that name no platform come last.
    """
    matches: dict[str, _Build] = {}
    for build in sorted(builds, key=lambda build: not build.is_listed):
        if matches.keys().isdisjoint(implied_platforms(build.platform)):
            matches[build.platform] = build

    def rank(platform: str) -> tuple[bool, bool]:
        architecture = _architecture(platform)
        is_lowest = platform == image_platform_of(architecture)
        return architecture not in FETCHED_ARCHITECTURES, not is_lowest

    return [matches[platform] for platform in sorted(matches, key=rank)[:PLATFORMS_MAX]]


def _files(build: _Build, find: FindFile) -> ImageFiles:
    diff_ids = build.config.diff_ids
    if len(build.layers) > LAYERS_MAX:
        raise InputError("image-too-large", f"it has more than the limit of {LAYERS_MAX} layers")
    if len(build.layers) != len(diff_ids):
        message = f"it has {len(build.layers)} layers, but its configuration lists {len(diff_ids)}"
        raise InputError("bad-image", message)
    stored = [_required(find, path) for path, _ in build.layers]
    budget = ImageBudget(IMAGE_BYTES_MAX)
    budget.spend(sum(layer.size for layer in stored))
    layers = []
    for layer, (path, digest), diff_id in zip(stored, build.layers, diff_ids, strict=True):
        if is_compressed(layer):
            layers.append(plain_layer(Layer(layer, diff_id), _verify(layer, digest, path)))
            budget.spend(layers[-1].size - layer.size)
        else:
            _verify(layer, digest or diff_id, path)
            layers.append(layer)
    command = build.config.entrypoint + build.config.cmd
    return ImageFiles(Content.of(build.data), tuple(layers), command)


def _required(find: FindFile, path: str) -> Content:
    content = find(path)
    if content is None:
        raise InputError("bad-image", f"{path[:200]} is missing; save the image again")
    return content


def _verify(content: Content, digest: str, path: str) -> str:
    """Return the digest of a file, which must be `digest` unless that is empty."""
    check = DigestCheck(digest)
    for chunk in content.chunks():
        check.update(chunk)
    check.verify(path[:200])
    return check.found
