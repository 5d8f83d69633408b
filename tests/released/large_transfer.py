"""A download between two real daemons that lasts long enough to be interrupted."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

from meshd.client.connection import Client
from protocols.cid import cid_of
from tests.patience import HUNG_S, until

RATE_MBPS = 160
"""The emulated rate of the daemons' links. It is high enough for runs of two pieces."""

SIZE_BYTES = 768 << 20
"""Size of the blob. It takes 20 s over two links, and so outlasts a drain, which may take 10 s."""

MARK_RUNS = """
import pathlib, sys
if "up" in sys.orig_argv:
    from meshd.network.blobs import requests
    if hasattr(requests, "WantRun"):
        def mark_run(self, fetch, offset, length, *others, count=requests.PieceRequests.on_pieces):
            if length > requests.CHUNK_BYTES_MAX:
                pathlib.Path(__file__).parent.with_name(fetch.cid).touch()
            count(self, fetch, offset, length, *others)
        requests.PieceRequests.on_pieces = mark_run
"""
"""Code for a `sitecustomize.py` in a folder beside the homes. No counter tells runs from pieces, so
it makes a daemon create a file beside them, named after the blob, when a run arrives."""


class LargeTransfer:
    """A new blob at the daemon in `source`, and its download by the daemon in `sink`."""

    def __init__(self, source: Path, sink: Path) -> None:
        self._source = source.name
        self._sink = Client(sink)
        self._cid = Client(source).put_blob(os.urandom(SIZE_BYTES))
        self._run_marker = sink.with_name(self._cid)
        self._reports: list[dict[str, Any]] = []

    def start(self) -> None:
        """Begin or resume the download in a thread."""
        self._reports = []
        pool = ThreadPoolExecutor(1)
        self._download = pool.submit(self._follow)
        pool.shutdown(wait=False)

    def _follow(self) -> None:
        path = f"/v1/blobs/{self._cid}/fetch"
        with closing(self._sink.lines_of(path, node=self._source)) as reports:
            for report in reports:
                self._reports.append(report)
                if report["event"] != "progress":
                    return

    @property
    def received_bytes(self) -> int:
        return max((report["come"] for report in self._reports), default=0)

    def await_progress(self, *, in_runs: bool) -> None:
        """Wait for the first 16 MiB, and for a run of pieces if `in_runs` is true."""
        until(lambda: self.received_bytes > 16 << 20, 60)
        until(lambda: self._run_marker.exists() == in_runs, 10)

    def resume(self) -> None:
        """Repeat the request that the sink's restart has ended, and check that little is lost."""
        self._download.exception(HUNG_S)
        received = self.received_bytes
        assert received < SIZE_BYTES, "the transfer had ended before the sink stopped"
        self.start()
        until(lambda: self.received_bytes or self._download.done(), 60)
        assert self._reports[-1]["resumed"] > received // 2, (received, self._reports[-1])

    def check_bytes(self) -> None:
        """Wait for the end of the download, and compare the sink's bytes with their hash."""
        self._download.result(HUNG_S)
        assert self._reports[-1]["event"] == "stored", self._reports[-1]
        assert cid_of(self._sink.blob(self._cid)) == self._cid
