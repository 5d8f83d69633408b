"""Builds the next version of a resident program from a request, its secrets and its history."""

from collections.abc import Mapping, Sequence

import msgspec
from msgspec import UNSET
from msgspec.structs import replace

from meshd.base.names import did_you_mean, some_names
from meshd.base.resident_variables import SECRETS_VARIABLE
from meshd.core.residents import ResidentView
from meshd.daemon.api.schema.residents import (
    ResidentVersion,
    UpdateResidentRequest,
)
from meshd.daemon.context import DaemonContext
from meshd.orbits.sky.timescale import format_time
from meshd.scheduler.residents.changes import program_text
from meshd.scheduler.residents.history import VersionRow
from meshd.scheduler.residents.secrets import mask, plain_variables, secret_names, secrets_of
from protocols.bounds import TEXT_MAX
from protocols.errors import InputError, MeshError, NotFound
from protocols.jobspec import SECRET_CHARS_MAX, Environment, JobSpec


def with_secrets(
    spec: JobSpec, given: Mapping[str, str | None], present: JobSpec | None = None
) -> JobSpec:
    """Return a version with further secrets, and with a value for each that it lists.

    Args:
        given: The further secrets by name. One without a value keeps that of `present`.

    Raises:
        InputError: "secret-missing" if a secret has no value, or "bad-job" if a variable is
            invalid. No message contains a value.
    """
    env = dict(spec.env or {})
    names = sorted({*secret_names(spec), *given})
    known = secrets_of(present) | env
    for name in names:
        value = given.get(name)
        env[name] = known.get(name, "") if value is None else value
    _check_variables(env, names)
    if SECRETS_VARIABLE in names:
        raise InputError("bad-job", f"{SECRETS_VARIABLE} lists the secrets, and cannot be one")
    if lacking := [name for name in names if not env[name]]:
        advice = f"set it in your environment, and give --secret {lacking[0]}"
        raise InputError(
            "secret-missing", f"no value for the secret {some_names(lacking)}; {advice}"
        )
    if names:
        env[SECRETS_VARIABLE] = " ".join(names)
        _check_variables(env, names)
    return replace(spec, env=env or UNSET)


def derived_version(
    context: DaemonContext, view: ResidentView, request: UpdateResidentRequest
) -> JobSpec:
    """Return the latest version or one from the history, with the variables of a request.

    Raises:
        MeshError: "unknown-version", "blob-missing", "usage", or an error of `with_secrets`.
    """
    number = view.version if request.version is None else request.version
    base = view.spec if request.version is None else _recorded(context, view, number)
    resend = f"send the whole program with: meshd resident update {view.name} -- PROGRAM"
    if base is None:
        message = f"this daemon knows version {number} of {view.name} only from its nodes' reports"
        raise NotFound("unknown-version", f"{message}; {resend}")
    if not all(map(context.blobs.has, base.cids)):
        message = f"this daemon no longer has the files of version {number} of {view.name}"
        raise MeshError("blob-missing", f"{message}; {resend}")
    env = plain_variables(base)
    # A variable that has become secret since that version stays so, with its present value.
    names = [*secret_names(base), *(name for name in secret_names(view.spec) if name in env)]
    secrets: dict[str, str | None] = dict.fromkeys(names)
    env = {name: value for name, value in env.items() if name not in secrets}
    for name, value in request.env.items():
        _check_change(name, value, [*env, *secrets], request)
        if value is None:
            env.pop(name, None)
            secrets.pop(name, None)
        elif name in secrets:
            secrets[name] = value
        else:
            env[name] = value
    return with_secrets(replace(base, env=env), secrets | request.secrets, view.spec)


def history_of(context: DaemonContext, view: ResidentView) -> list[ResidentVersion]:
    """Return the records of a program's versions, oldest first."""
    values = masked_values(context, view)
    return [
        ResidentVersion(
            version=row.number,
            time=None if row.ordered_at is None else format_time(row.ordered_at),
            changes=[mask(change, values) for change in row.changes],
            program=mask(program_text(row.spec), values),
            env=shown_variables(row.spec, values),
            secrets=secret_names(row.spec),
            files=[file.path for file in row.spec.files],
            has_files=all(map(context.blobs.has, row.spec.cids)),
        )
        for row in _rows(context, view)
    ]


def masked_values(context: DaemonContext, view: ResidentView) -> list[str]:
    """Return the secret values that no record of a program may contain."""
    earlier = context.node.residents.origin.history.masked.get(view.name, ())
    return [*earlier, *secrets_of(view.spec).values()]


def shown_variables(spec: JobSpec | None, values: Sequence[str]) -> dict[str, str]:
    """Return the variables of a version that are not secret, without any copy of a secret."""
    return {name: mask(value, values) for name, value in plain_variables(spec).items()}


def _rows(context: DaemonContext, view: ResidentView) -> list[VersionRow]:
    return context.node.residents.origin.history.versions.get(view.name, [])


def _recorded(context: DaemonContext, view: ResidentView, number: int) -> JobSpec:
    specs = {row.number: row.spec for row in _rows(context, view)}
    if number not in specs:
        known = ", ".join(map(str, specs)) or "none"
        message = (
            f"version {number} of {view.name} is not on record; its recorded versions: {known}"
        )
        raise NotFound("unknown-version", message)
    return specs[number]


def _check_change(
    name: str, value: str | None, known: list[str], request: UpdateResidentRequest
) -> None:
    if name == SECRETS_VARIABLE:
        raise InputError("usage", f"meshd itself sets {name}; use --secret or --unset")
    if name in request.secrets:
        raise InputError("usage", f"{name} is given both as a variable and as a secret")
    if value is None and name not in known:
        raise InputError(
            "usage", f"there is no variable {name} to unset{did_you_mean(name, known)}"
        )


def _check_variables(env: dict[str, str], secrets: Sequence[str]) -> None:
    for name, value in env.items():
        length_max = SECRET_CHARS_MAX if name in secrets else TEXT_MAX
        if len(value) > length_max or "\0" in value:
            rule = f"takes at most {length_max:,} characters, and no NUL character"
            raise InputError("bad-job", f"the variable {name} {rule}")
    try:
        msgspec.convert(env, Environment)
    except msgspec.ValidationError:
        rule = "each named with letters, digits and _, and with no digit first"
        raise InputError("bad-job", f"a program takes at most 64 variables, {rule}") from None
