"""Services with guardians, which outlive the node that started them.

Each has a Raft group of its own. `record` defines the replicated rows, `group` is this node's
member of one group, and `groups` connects the members to the network and the disk. `recruitment`
chooses guardians, and `leader` runs the turns of the services that this node leads.
"""
