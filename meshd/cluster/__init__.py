"""A node's view of its mesh."""
