"""Moving data between nodes: links, packets, gossip, membership, blobs, letters and streams."""
