"""The commands `meshd backup` and `meshd restore`, and the related flags of `meshd up`.

`meshd.host.backup` is imported only when a command runs, because it loads trio and the node.
"""

from __future__ import annotations

import os
import shlex
import signal
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import click

from meshd.base.names import some_names
from meshd.base.options import Argument, Option
from meshd.cli.operator import folder_of
from meshd.cli.output import FAILED, Home, Json, format_bytes, format_count
from meshd.cli.transfer_progress import TransferProgress
from meshd.client.connection import DAEMON_VARIABLE, Client
from meshd.client.local_mesh import FOLDER, is_listening, is_local_mesh
from meshd.host.adapters.clock import MissionClock, parse_epoch
from meshd.host.adapters.home_folder import home_folder
from meshd.host.adapters.terminal import print_json, print_line, print_status, print_warning
from meshd.host.config import load_config
from protocols.errors import InputError

if TYPE_CHECKING:
    from meshd.host.backup.manifest import BackupManifest, CheckedBackup
    from meshd.host.backup.restore import RestoredHome
    from meshd.node.restore import Restoration

GRANTS = {
    "users.json": "users",
    "exposed.json": "exposed targets",
    "forwards.json": "forwards",
    "endpoint.json": "the endpoint and its API key",
}
"""The files of a home that grant access, each with the words by which a restore warns of it."""


def backup(
    folder: Annotated[Path, Argument(help="New folder to write the backup to.")],
    force: Annotated[
        bool,
        Option(
            "--force", help="Replace an earlier backup of this node, once the new one is complete."
        ),
    ] = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Back up a daemon's home, also while the daemon runs.

    The backup has the node's secret key, settings, letters, jobs, files and results, all as of one
    instant, the folders of its resident programs, and the key of your personal operator if that has
    certified the node. Only you can read it. If a blob or a row of the database is damaged, or a
    file cannot be copied or keeps changing, the exit code is 1, and the backup is written only if
    it replaces no earlier one.

    Example: meshd backup /mnt/backups/alice-monday
    """
    from meshd.host.backup.row_damage import DISCARD_ADVICE
    from meshd.host.backup.snapshot import back_up

    _check_local(home)
    source = Client(home).home
    folder = folder.expanduser().absolute()
    with _copying() as on_progress:
        checked = back_up(source, folder, on_progress, force=force, operator=folder_of(None, home))
    if json:
        print_json({**_summary(folder, checked), "home": str(source)})
    else:
        print_line(f"backed up {source} to {folder}: {_contents(checked.manifest)}")
        print_status(*_describe_operator(checked))
    _warn_of_gaps(checked)
    if checked.damaged_rows:
        print_status(f"to give those rows up, {DISCARD_ADVICE}")
    if not checked.is_intact:
        raise click.exceptions.Exit(FAILED)


def restore(
    folder: Annotated[Path, Argument(help="Folder that `meshd backup` wrote.")],
    force: Annotated[
        bool,
        Option(
            "--force",
            help="Replace a home that has been used. Its files are kept in a subfolder.",
        ),
    ] = False,
    check: Annotated[
        bool,
        Option("--check", help="Only verify the backup. The exit code is 1 if it has any damage."),
    ] = False,
    home: Home = None,
    json: Json = False,
) -> None:
    """Restore a stopped daemon's home from a backup.

    The home changes only if no file of the backup is altered, and it may have a new path. The
    command lists the letters that may be read again, and the jobs that had not finished. It keeps
    the revocations that the home knows, and warns if it cannot. It brings back the operator in the
    backup, but never replaces an operator's key. Without --home, a backup of a node of the local
    mesh goes back to that node.

    Example: meshd restore /mnt/backups/alice-monday --home /tmp/alice
    """
    from meshd.host.backup.restore import restore_home

    folder = folder.expanduser().absolute()
    if check:
        return _verify(folder, json)
    _check_local(home)
    target = _default_target(folder) if home is None else home_folder(home)
    with _copying() as on_progress:
        restored = restore_home(folder, target, MissionClock().now(), on_progress, force=force)
    _print_restored(folder, target, restored, json)


def _default_target(folder: Path) -> Path:
    """Return the default home, or the node of its local mesh at which a backup was made."""
    from meshd.host.backup.copying import explaining_errors
    from meshd.host.backup.manifest import read_manifest

    home = home_folder()
    if not is_local_mesh(home / FOLDER):
        return home
    with explaining_errors(f"read {folder}", home):
        original = Path(read_manifest(folder).homes[-1])
    return original if original.parent == (home / FOLDER).resolve() else home


def declare_home_restored(home: Path, flags: Mapping[str, Any]) -> None:
    """Declare a rollback at the mission time that the flags of `meshd up` give, and report it."""
    from meshd.host.backup.restore import declare_rollback

    config = load_config(home, flags)
    epoch, anchor = parse_epoch(config.epoch) if config.epoch else (None, None)
    restoration = declare_rollback(home, MissionClock(epoch, config.speed, anchor).now())
    print_status(f"{home} is declared restored; later starts need no --restored")
    print_status(*_describe_open_work(_open_work(restoration)))
    warn_of_lost_revocations("the home is an older copy")


def warn_of_lost_revocations(reason: str) -> None:
    """Warn that a node may have forgotten revocations, and say what to do."""
    print_warning(
        f"{reason}, so this node may accept revoked tokens and certificates until it links to a "
        "node that knows of them; if none does, repeat each `meshd operator revoke` here"
    )


def discard_rows(home: Path, flags: Mapping[str, Any]) -> None:
    """Delete a home's damaged rows for `meshd up --discard-damaged-rows`, and report them."""
    from meshd.host.backup.row_damage import discard_damaged_rows

    load_config(home, flags)  # A command with a wrong flag must delete nothing.
    if keys := discard_damaged_rows(home):
        print_warning(f"deleted {format_count(len(keys), 'damaged row')}: {some_names(keys)}")
    else:
        print_status(f"{home} has no damaged rows")


def _verify(folder: Path, json: bool) -> None:
    from meshd.host.backup.restore import verify_backup

    with _copying() as on_progress:
        checked = verify_backup(folder, on_progress)
    if json:
        print_json(_summary(folder, checked))
    else:
        verdict = "is intact" if checked.is_intact else "is damaged, but the rest can be restored"
        print_line(f"{folder} {verdict}: {_contents(checked.manifest)}")
        print_status(*_describe_operator(checked))
    _warn_of_gaps(checked)
    if not checked.is_intact:
        raise click.exceptions.Exit(FAILED)


def _check_local(home: Path | None) -> None:
    if home is None and os.environ.get(DAEMON_VARIABLE):
        message = f"{DAEMON_VARIABLE} names a shared API, but this command works on a home's files"
        raise InputError("usage", f"{message}; run it on the daemon's machine, with --home")


@contextmanager
def _copying() -> Iterator[Callable[[int, int], None]]:
    """Yield a function that shows progress, and let SIGTERM and SIGHUP clean up as Ctrl-C does."""
    from meshd.host.backup.copying import handling_stop_signals

    with handling_stop_signals(signal.default_int_handler), TransferProgress() as progress:
        yield progress.advance


def _summary(folder: Path, checked: CheckedBackup) -> dict[str, Any]:
    manifest = checked.manifest
    return {
        "backup": str(folder),
        "id": manifest.node,
        "backup_at": manifest.made_at,
        "files": len(manifest.files),
        "bytes": manifest.size,
        "damaged": manifest.damaged_blobs,
        "lacking_files": manifest.lacking_files,
        "damaged_rows": checked.damaged_rows,
        "skipped": manifest.skipped,
        "resident_folders": checked.folders.included,
        "resident_folders_left_out": checked.folders.left_out,
        "changed": checked.folders.changed,
        "operator": checked.operator,
        "has_operator_key": checked.has_operator_key,
    }


def _describe_operator(checked: CheckedBackup) -> Iterator[str]:
    if checked.has_operator_key:
        yield "it has the operator's key, with which anyone can certify nodes, so keep it safe"
    elif checked.operator:
        yield (
            f"it lacks the key of the node's operator, {checked.operator}, without which no node "
            "can be invited or revoked; back up the operator's folder where it is kept"
        )


def _contents(manifest: BackupManifest) -> str:
    files = format_count(len(manifest.files), "file")
    return f"{files}, {format_bytes(manifest.size)}, as of {manifest.made_at}"


def _warn_of_gaps(checked: CheckedBackup) -> None:
    manifest = checked.manifest
    if checked.damaged_rows:
        lack = f"the backup has lost these rows to damage: {some_names(checked.damaged_rows)}"
        print_warning(f"{lack}; an earlier backup may hold them intact")
    if blobs := manifest.damaged_blobs:
        lack = f"the backup lacks damaged or missing blobs: {some_names(blobs)}"
        print_warning(f"{lack}; publish or upload them again")
    if files := manifest.lacking_files:
        lack = f"the backup lacks files that could not be copied: {some_names(files)}"
        print_warning(f"{lack}; check their permissions, names and depth, and back up again")
    if skipped := sorted(set(manifest.skipped).difference(files)):
        lack = f"the backup leaves out {some_names(skipped)}"
        print_warning(f"{lack}; copy other homes, linked folders and special files separately")
    if left_out := checked.folders.left_out:
        lack = f"the backup lacks the folders of these resident programs: {some_names(left_out)}"
        print_warning(f"{lack}; a new backup includes them")
    if changed := checked.folders.changed:
        doubt = f"these files changed while they were copied: {some_names(changed)}"
        print_warning(f"{doubt}; for a consistent copy, back up while their program is stopped")


def _print_restored(folder: Path, home: Path, restored: RestoredHome, json: bool) -> None:
    manifest = restored.backup.manifest
    work = _open_work(restored.restoration)
    if json:
        replaced = str(restored.replaced) if restored.replaced else None
        facts = {
            "home": str(home),
            "replaced": replaced,
            "kept": restored.kept,
            "revocations_kept": not restored.revocation_doubt,
            "operator_folder": str(restored.operator) if restored.operator else None,
        }
        print_json({**_summary(folder, restored.backup), **facts, **work})
    else:
        print_line(f"restored {home}: {_contents(manifest)}", *_describe_open_work(work))
        if restored.kept:
            print_status(f"the home keeps its own copy of {some_names(restored.kept)}")
        if restored.operator:
            print_status(f"the key of the node's operator is in {restored.operator}")
        if restored.replaced:
            print_status(f"the replaced files stay in {restored.replaced} until you delete them")
        print_status(f"start it: meshd up --home {shlex.quote(str(home))}")
    _warn_of_gaps(restored.backup)
    if restored.revocation_doubt:
        warn_of_lost_revocations(restored.revocation_doubt)
    if grants := [what for name, what in GRANTS.items() if name in manifest.files]:
        back = f"access is as it was at the backup ({', '.join(grants)})"
        print_warning(f"{back}; withdraw again whatever you have withdrawn since")
    if is_listening(original := Path(manifest.homes[0])):
        print_warning(f"a daemon still runs at {original}; never run two with the same key")


def _open_work(restoration: Restoration) -> dict[str, list[Any]]:
    """Return the letters that may be read again and the unfinished jobs, as JSON."""
    from meshd.scheduler.jobs.job_ids import parse_id, untagged

    letters = [
        {"letter": each.letter.id, "source": each.source, "port": each.letter.port}
        for each in restoration.letters
    ]
    jobs = {untagged(parse_id(job).first) for job in restoration.jobs}
    return {"letters": letters, "jobs": sorted(jobs)}


def _describe_open_work(work: dict[str, list[Any]]) -> Iterator[str]:
    if letters := work["letters"]:
        yield f"{format_count(len(letters), 'letter')} may be read again:"
        for each in letters:
            yield f"  {each['letter']} from {each['source']} on port {each['port']}"
    if jobs := work["jobs"]:
        count = format_count(len(jobs), "job")
        yield f"{count} had not finished, and will be unknown unless a guardian answers:"
        yield from (f"  {job}" for job in jobs)
