"""A resident program that reports each of its starts to node a, and crashes soon afterwards."""

import time


def main(mesh):
    mesh.send("a", b"started", port="starts")
    time.sleep(2)
    raise RuntimeError("the planned crash")
