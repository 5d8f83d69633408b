"""The dashboard's built HTML page, optionally with embedded data, and its content
security policy.
"""

import gzip
import hashlib
from base64 import b64encode
from pathlib import Path
from typing import Any

import msgspec

PAGE = Path(__file__).with_name("page.html")
"""Path of the dashboard's single-file HTML page, which `make page` builds."""

NOTHING_LOADED = "default-src 'none'; style-src 'unsafe-inline'; img-src data:"
"""A content security policy that allows only inline styles and `data:` images."""


def page_html(answers: list[tuple[Any, Any]] | None = None) -> str:
    """Return the dashboard's HTML, optionally with API responses embedded for offline viewing.

    Args:
        answers: Pairs of a request, written as `[path, *values]`, and its response.
    """
    packed = gzip.compress(msgspec.json.encode(answers), 6, mtime=0) if answers else b""
    return PAGE.read_text("utf-8").replace("@ANSWERS@", b64encode(packed).decode(), 1)


def content_policy() -> str:
    """Return a content security policy that allows only the page's own script and no downloads."""
    script = page_html().partition('<script type="module">')[2].partition("</script>")[0]
    digest = b64encode(hashlib.sha256(script.encode()).digest()).decode()
    return f"{NOTHING_LOADED}; script-src 'sha256-{digest}'"
