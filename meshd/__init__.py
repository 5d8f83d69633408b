"""meshd makes satellites that are joined by lasers work as one computer.

One daemon is one satellite, gateway or ground station. Its packages form four parts.

The daemon does all input and output:
    `daemon` runs a node under trio, `adapters` wraps libp2p, disks and clocks, and `workers` runs
    shards and models in child processes. `api`, `client`, `cli`, `dashboard` and `demo` face the
    user. `config`, `jobfiles`, `models` and `intake` read what the user provides.
The network moves data between nodes:
    `forwarding` manages links and passes packets hop by hop, `gossip` spreads signed statements,
    `membership` declares nodes dead, and `trust` checks certificates. `letters`, `blobs` and
    `streams` are the transports that applications use.
The router predicts links and finds paths over them:
    `sky` propagates orbits, `contacts` turns them into a contact plan, and `routing` searches that
    plan. `kernels` holds their compiled inner loops. `offline` answers without a daemon, while
    `interchange` and `scene` export the results to other tools and to the dashboard.
The scheduler decides where work runs:
    `placement` picks the node that finishes a shard first, `power` models batteries and heat,
    `jobs` leases shards and collects results, `replication` keeps each job's state in a Raft
    group, and `serving` places the replicas of served models.

`node` joins the network, the router and the scheduler into one sans-I/O state machine, which takes
the events of `core` and returns its effects. `recording` saves them for replay. Only `streams` and
`serving` stay outside the node: the daemon drives them as applications on top of it.
"""
