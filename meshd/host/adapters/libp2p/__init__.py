"""The transport that carries the links between nodes over py-libp2p.

Read `links.py` first. `docs/design/forwarding.md` lists the library's features that are disabled.

| file                   | what it does                                                   |
|------------------------|----------------------------------------------------------------|
| `links.py`             | implements `LinkPort`: opens, accepts and closes links         |
| `stream.py`            | sends and receives the frames of one link                      |
| `outbox.py`            | queues outgoing frames by priority                             |
| `light_delay.py`       | delays incoming frames to emulate distance                     |
| `host.py`              | builds a libp2p host with its automatic behaviour disabled     |
| `dial.py`              | opens and closes connections, and classifies dial failures     |
| `secure_socket.py`     | reads, writes, decrypts and encrypts after the handshake       |
| `yamux.py`             | demultiplexes a connection in one task, the pump               |
| `yamux_stream.py`      | keeps the flow control and the state of one stream             |
| `connection_limits.py` | closes idle and excess connections                             |
| `client_requests.py`   | serves job and blob requests from clients that are not nodes   |
| `slim_import.py`       | imports the library without its unused dependencies            |
| `absent_packages.py`   | imports the library without the packages that are missing      |
"""

from meshd.host.adapters.libp2p.absent_packages import allow_absent_packages

allow_absent_packages()
