"""Reads container images on the submitter's machine, and unpacks their layers on a node.

`read` turns an OCI layout or a saved image into a configuration (`config`) and layers for each
platform. `sources` finds its files in a folder, in an archive or through skopeo, and `plain_layers`
decompresses the layers before they are sent. `layers` verifies and measures layers, and `unpack`
applies them to a folder, which `paths` keeps them inside. `tar_stream` parses every tar archive.
"""
