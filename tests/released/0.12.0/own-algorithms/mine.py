from collections import Counter


def four_nearest(sky, at):
    """Link each satellite to the nearest satellites that have a free laser terminal."""
    used = Counter()
    for a, b, km in sky.in_sight(at, nearest=12):
        if used[a] < 4 and used[b] < 4:
            used.update((a, b))
            yield a, b


def avoid_poles(view, here, destination):
    """Return the shortest path that stays below 50 degrees of latitude, if there is one."""
    polar = abs(view.latitudes) > 50
    path = view.shortest_path(here, destination, avoid=polar)
    return path or view.shortest_path(here, destination)


def greedy(view, here, destination):
    """Return the next hop: the neighbour that is nearest to the destination."""
    relays = [s for s in view.neighbours(here) if s == destination or not view.is_station(s)]
    return min(relays, key=lambda site: view.distance_km(site, destination), default=None)
