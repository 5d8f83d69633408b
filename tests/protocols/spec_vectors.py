"""Reads the test vectors of docs/reference/protocol.md."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[2]
"""The root directory of the repository."""

SPEC = (ROOT / "docs" / "reference" / "protocol.md").read_text(encoding="utf-8")
"""The Markdown text of the protocol specification."""

VECTOR = re.compile(r"### vector: (.+)\n\n```json\n(.+)\n```\n\n```hex\n([0-9a-f\n]+)```")
"""Pattern of a test vector in the specification, which captures its name, JSON and hex."""

VECTORS = {name: (json.loads(text), _hex) for name, text, _hex in VECTOR.findall(SPEC)}
"""The specification's test vectors by name, each as its parsed JSON and its hex text."""


def plain(value: Any) -> Any:
    """Convert a vector's JSON to the value that msgpack carries, turning {"hex": ...}
    into bytes.
    """
    if isinstance(value, dict):
        if value.keys() == {"hex"}:
            return bytes.fromhex(value["hex"])
        return {key: plain(item) for key, item in value.items()}
    return [plain(item) for item in value] if isinstance(value, list) else value
