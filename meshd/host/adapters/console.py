"""A `rich` console for coloured output that prints untrusted text literally.

Importing `rich` takes 0.1 s, so import this module only where colour or a progress bar is needed.
Plain output goes through `meshd.host.adapters.terminal`.
"""

from typing import Any

from rich.console import Console
from rich.text import Text

from meshd.base.escaping import for_terminal


class TextConsole(Console):
    """A console that escapes control characters and ignores rich's markup and emoji codes.

    Names from users or peers therefore cannot change the terminal's state. Use `styled` for colour.
    """

    def render_str(self, text: str, **options: Any) -> Text:
        options.update(markup=False, emoji=False)
        return super().render_str(for_terminal(text), **options)


def styled(text: str, style: str = "", then: str = "") -> Text:
    """Return `text` in a rich style such as "red", followed by the unstyled text `then`.

    Control characters in both parts are escaped.
    """
    return Text.assemble((for_terminal(text), style), for_terminal(then))
