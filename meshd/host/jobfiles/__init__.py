"""Reading and building job files.

`read` parses and validates a job file, and `build` turns it into the specification and the blobs
that a daemon needs to run the job.
"""
