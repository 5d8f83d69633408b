"""The role of a node that stores a copy of a job's record. Start with `replicator`."""
