"""The recovery of jobs on a node that has been restored from a backup.

`restored_rows` rewrites the backup's rows, and `recovery` asks the other nodes what has become of
each job since. They reply with `answers`.
"""
