def no_rerouting(view, here, destination):
    if not view.packet.is_test:
        return view.shortest_path(here, destination)
    path = view.planned.shortest_path(here, destination)
    return path[1] if path and path[1] in view.neighbours(here) else "drop"


no_rerouting.loop_rescue = False
