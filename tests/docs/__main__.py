"""Write the manual's generated pages, error codes and line counts, as `make docs` does first."""

import sys

from meshd.cli.event_kinds import CODES_FILE
from tests.docs import rings, roles_table
from tests.docs.reference_errors import render_daemon_codes
from tests.docs.reference_pages import PAGES, REFERENCE


def main() -> None:
    pages = {REFERENCE / name: render for name, render in PAGES.items()}
    pages |= {CODES_FILE: render_daemon_codes, rings.OVERVIEW: rings.render}
    pages[roles_table.PAGE] = roles_table.render
    for path, render in pages.items():
        text = render()
        if not path.exists() or path.read_text(encoding="utf-8") != text:
            path.write_text(text, encoding="utf-8")
            sys.stdout.write(f"written: {path.relative_to(REFERENCE.parents[1])}\n")


if __name__ == "__main__":
    main()
