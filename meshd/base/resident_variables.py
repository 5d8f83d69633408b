"""The environment variables through which a daemon equips a resident program."""

FOLDER_VARIABLE = "MESHD_FOLDER"
"""Environment variable that names the folder in which a program keeps its own files."""

CHANNEL_VARIABLE = "MESHD_CHANNEL"
"""Environment variable with DESCRIPTOR:INODE of the socket that leads to a program's daemon."""

SECRETS_VARIABLE = "MESHD_SECRETS"
"""Environment variable with the names of a program's secret variables, separated by spaces."""

MARK_VARIABLE = "MESHD_RESIDENT"
"""Environment variable by which a daemon recognises the orphaned processes of a program."""

LIBRARY_VARIABLE = "MESHD_LIBRARY"
"""Environment variable that chooses the event loop of an async function: "asyncio" or "trio"."""
