"""The role of a node that runs shards for coordinators. Start with `shard_runner`."""
