class Bandit:
    def __init__(self, rng):
        self.rng = rng
        self.error_ns = {}  # a moving average for each node

    def __call__(self, view, shard):
        if self.rng.random() < 0.02:
            return self.rng.choice(view.nodes)
        return min(view.nodes, key=lambda node: node.finish_ns + self.error_ns.get(node.name, 0))

    def on_result(self, result):
        error_ns = result.elapsed_ns - result.node.finish_ns
        if result.code != "ok":
            error_ns = result.elapsed_ns + result.shard.work_ns
        known_ns = self.error_ns.get(result.node.name, 0)
        self.error_ns[result.node.name] = 0.9 * known_ns + 0.1 * error_ns
