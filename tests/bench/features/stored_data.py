"""Measures published files, backups and large blobs."""

from tests.bench.features.costs import COPY, Floor, client, command, http
from tests.bench.features.trial import (
    LISTING,
    Trial,
    fresh,
    request,
    requests,
    shell,
    small_files,
    until,
)


def files(trial: Trial) -> None:
    a, b = trial.mesh()

    def watch(count: int) -> None:
        shell(f"meshd file watch files{count} --home b --settle 100ms")
        until(lambda: b.files(f"files{count}/{count - 1:06}.txt", ["b"])["files"])
        until(lambda: len(b.files(f"files{count}", ["b"])["files"]) == count)

    trial.measure(
        [100, 2000],
        command("files of a watched folder", watch, COPY),
        client("files, listed at another node", lambda _: a.files(), LISTING),
        http("files, listed", lambda _: request("/v1/files"), LISTING),
        command("files, listed", "meshd file ls", LISTING),
        command("files, backed up", "meshd backup backup$N --home b", COPY),
        command("files, restored", "meshd restore backup$N --home $FRESH", COPY),
        prepare=small_files,
    )
    trial.measure(
        [10, 200],
        client(
            "files, published singly",
            lambda n: [b.publish(fresh(), fresh().encode()) for _ in range(n)],
            requests(2, each=True),
        ),
    )


def bulk(trial: Trial) -> None:
    trial.mesh()
    copy = Floor("cp and SHA-256", "cp big copy; openssl sha256 big")
    job = "meshd job run --on b --output-size 1G --file big -- sh -c 'cat big; echo' >out"
    trial.measure(
        [10, 100],
        command("MB stored", "meshd blob put big --home c >cid", copy),
        command("MB fetched from a peer", "meshd blob get $(cat cid) --from c -o $FRESH", copy),
        command("MB into a job and out", f"echo >>big; {job}", copy, copy),
        prepare=lambda n: shell(f"head -c {n}000000 /dev/urandom >big"),
    )
