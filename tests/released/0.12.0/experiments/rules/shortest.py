"""The baseline of Q-routing: one shortest path for each pair of sites, whatever the load."""

from meshd.routing.own_rule import RoutingView


def path(view: RoutingView, here: int, destination: int) -> list[int] | None:
    """Return the path with the least light time. Unlike the built-in router, it never detours."""
    return view.shortest_path(here, destination)
