"""How `make docs` builds the site: Sphinx, with the pages of this folder as they are.

Fonts are the reader's own, and search runs in the page: the site works from a folder, offline.
"""

from __future__ import annotations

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
