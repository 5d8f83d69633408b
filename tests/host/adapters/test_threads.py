"""Tests that blocking calls are made even while the kernel refuses threads."""

import threading

import trio

from meshd.host.adapters import threads


async def test_calls_wait_for_the_reserve_if_no_thread_can_start(monkeypatch):
    def refuse(*arguments):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threads, "start_threads_with", lambda start: None)
    reserve = threads.ThreadReserve()
    reserve.install()
    monkeypatch.setattr(trio._threads, "start_thread_soon", reserve.start)
    monkeypatch.setattr(trio.lowlevel, "start_thread_soon", refuse)
    names = []

    async def call():
        names.append(await trio.to_thread.run_sync(lambda: threading.current_thread().name))

    async with trio.open_nursery() as nursery:
        for _ in range(20):
            nursery.start_soon(call)
    assert names == ["reserve"] * 20
