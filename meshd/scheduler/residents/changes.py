"""Describes in words how one version of a resident program differs from another."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping

from meshd.scheduler.residents.secrets import plain_variables, secrets_of
from protocols.jobspec import JobSpec, ResidentSpec


def describe_changes(old: JobSpec | None, new: JobSpec) -> list[str]:
    """Return a phrase for each difference between two versions. A secret is only named.

    Without an old version, the phrases describe all of the new one.
    """
    secrets = secrets_of(old).keys() | secrets_of(new).keys()
    before = {name: value for name, value in plain_variables(old).items() if name not in secrets}
    after = {name: value for name, value in plain_variables(new).items() if name not in secrets}
    changes = [
        *_value_changes(_settings(old) if old else {}, _settings(new)),
        *_name_changes("file ", _files(old) if old else {}, _files(new)),
        *_name_changes("", _packages(old) if old else {}, _packages(new)),
        *_value_changes(before, after),
        *_name_changes("secret ", secrets_of(old), secrets_of(new)),
    ]
    return changes or (["other settings changed"] if old != new else [])


def program_text(spec: JobSpec) -> str:
    """Return a version's function or command, as a user would write it."""
    if spec.resident and spec.resident.function:
        return spec.resident.function
    command = shlex.join([*(spec.entrypoint or ()), *spec.shards[0].command])
    return f"{command or 'the default command'} in an image" if spec.image else command


def _settings(spec: JobSpec) -> dict[str, str]:
    resident = spec.resident or ResidentSpec()
    settings = {
        "program": program_text(spec),
        "ports": " ".join(resident.ports),
        "services": " ".join(resident.services or ()),
        "healthy after": f"{resident.healthy_after_s:g} s",
        "watchdog": f"{resident.watchdog_s:g} s" if resident.watchdog_s else "",
        "memory": f"{spec.limits.memory_mb} MiB",
        "folder size": f"{spec.limits.scratch_mb} MiB" if spec.limits.scratch_mb else "",
        "user": spec.user or "",
        "shared memory": f"{spec.shm_mb} MiB" if spec.shm_mb else "",
        "network": spec.network or "",
    }
    return {name: text for name, text in settings.items() if text}


def _files(spec: JobSpec) -> dict[str, str]:
    return {file.path: file.cid for file in spec.files}


def _packages(spec: JobSpec) -> dict[str, object]:
    packages = {"image": spec.image, "requirements": spec.environments}
    return {name: value for name, value in packages.items() if value}


def _value_changes(old: Mapping[str, str], new: Mapping[str, str]) -> Iterator[str]:
    for name in {**old, **new}:
        if name not in new:
            yield f"{name} removed"
        elif name not in old:
            yield f"{name} set to {new[name]}"
        elif old[name] != new[name]:
            yield f"{name} changed from {old[name]} to {new[name]}"


def _name_changes(kind: str, old: Mapping[str, object], new: Mapping[str, object]) -> Iterator[str]:
    for name in {**old, **new}:
        if old.get(name) != new.get(name):
            verb = "removed" if name not in new else "changed" if name in old else "added"
            yield f"{kind}{name} {verb}"
