"""Users' programs and real shards beside simulated nodes, with the API that they call."""
