"""How `make docs` builds the site: Sphinx, with the pages of this folder as they are.

Fonts are the reader's own, and search and diagrams run in the page, so the site works offline.
"""

from pathlib import Path

from pygments.lexers.special import TextLexer
from sphinx.application import Sphinx

from meshd.base.distribution import installed_version

project = "meshd"
version = release = installed_version()
copyright = "the meshd authors, Apache-2.0"

extensions = ["myst_parser"]
myst_heading_anchors = 4
"""Headings are link targets by GitHub's rule, so that a link works there and here."""

html_theme = "furo"
html_title = "meshd"
html_show_sourcelink = False
html_copy_source = False
pygments_style = "default"
highlight_language = "text"
suppress_warnings = ["misc.highlighting_failure"]  # nobody colours hex

MERMAID = Path(__file__).parents[1] / "build" / "mermaid" / "mermaid.min.js"
"""The library that draws the diagrams. `make docs` fetches it, and without it they stay text."""

if MERMAID.exists():
    html_static_path = [str(MERMAID), "diagrams.js"]
    html_js_files = [("diagrams.js", {"defer": "defer"})]


def setup(app: Sphinx) -> None:
    app.add_lexer("mermaid", TextLexer)
