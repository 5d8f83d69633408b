"""Applications that are built on the node's packets and jobs.

Each package holds one application with its logic, routes, schema and worker code.
"""
