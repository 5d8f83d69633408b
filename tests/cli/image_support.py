"""Tells whether a real daemon can run container images."""

import platform

from meshd.client import Mesh
from protocols.features import IMAGE
from protocols.platforms import image_platform_of

OWN = image_platform_of(platform.machine())


def runs_images(mesh: Mesh) -> bool:
    return any(node["me"] and IMAGE + OWN in node["features"] for node in mesh.nodes())
