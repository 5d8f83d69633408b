"""The care of published outputs after their delivery: losses, second copies and removal."""
