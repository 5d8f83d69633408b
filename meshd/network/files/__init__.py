"""Published files: blobs that a node keeps under a name, and the lists that others have of them.

Read `published.py` for a node's own files, and then `listings.py` for those of other nodes.
"""
