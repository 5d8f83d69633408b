"""The child process that holds a replica of a served model. It starts in `main.py`."""
