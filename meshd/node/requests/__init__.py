"""Checks, performs and answers the requests of users, in daemons and in the simulator alike.

Each kind of request has a procedure, as `procedure` defines it, which reads the node through a
`context`. `dispatcher` runs the procedures. `jobs` lists those about jobs, which are in the modules
`job_*`, and `operations` lists all others.
"""
