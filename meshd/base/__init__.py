"""Text, names and files as people write them, and waits. Every package may import this one."""
