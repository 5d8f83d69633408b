SECOND = 10**9


def place(view, shard):
    """Return the node with the earliest result, counting a second against those in shadow."""
    return min(view.nodes, key=lambda node: node.finish_ns + (0 if node.sunlit else SECOND))
