"""A sample job file for the tests of commands, and a function that writes such files."""

from pathlib import Path

ECHO = """
name = "echo"
kind = "command"
command = ["echo", "shard {shard} of {shards}"]
shards = 3
"""
"""A job file with three shards, each of which prints its index."""


def write(path: Path, text: str) -> str:
    path.write_text(text)
    return str(path)
