"""Bounds a plain dictionary by evicting its least recently written entry."""


def keep_latest[K, V](table: dict[K, V], key: K, value: V, count_max: int) -> None:
    """Make an entry the newest of a table, and evict the oldest if there are too many."""
    table.pop(key, None)
    table[key] = value
    if len(table) > count_max:
        del table[next(iter(table))]
