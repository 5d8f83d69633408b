"""The web dashboard and its server. `make page` builds `page.html` from the source in `web/`.

`server.py` serves the page in front of an API, which may be that of the local daemon, of a daemon
on another machine (`proxy.py`), or of a finished simulation run. The data that the page draws is
defined in `meshd/queries/scene`.
"""
