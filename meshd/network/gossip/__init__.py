"""The gossip protocol, which spreads signed statements to all nodes. Read `gossip.py` first.

`Gossip` verifies, stores (`table.py`) and spreads the newest statement of each author and kind. New
statements are pushed or announced to each neighbour (`peer.py`), and announced ones are pulled
(`want_list.py`). `anti_entropy.py` compares digests with neighbours to repair any remaining
differences, and `reannouncements.py` repairs the updates that a lattice leaves out of digests.
`beacon_reach.py` limits how far and how fast load reports travel.
"""
