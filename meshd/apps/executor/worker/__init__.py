"""The program that runs an executor's calls on a node.

The caller sends this package and cloudpickle with the worker's job, so both ends always have the
same version. On the node the package is named `meshd_worker`. It must therefore use only relative
imports, the standard library and cloudpickle.
"""
