"""The options that describe lasting work, each defined once for its command and its table.

Each group of options is a dataclass. Commands show its fields as options, and a project's table
has a key for the long name of each. `Mesh` imports this package only when it reads a project.
"""
