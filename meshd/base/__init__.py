"""Text, names and files as people write them. Every other package may import this one."""
