"""Model serving: replicas of a model that stay loaded, and the requests that reach them.

`logic` takes the decisions and does no I/O. `models` prepares a model's files, and `worker` runs a
replica in a child process. The other modules run in the daemon, starting from `serving.py`.
"""
