"""Reads the local port of a tunnel from the rows that its request streams."""

from collections.abc import AsyncIterator

from meshd.apps.tunnels.schema import TunnelReport

Rows = AsyncIterator[TunnelReport]


async def port_of(rows: Rows) -> int:
    return int((await anext(rows)).address.rpartition(":")[2])
