"""Blobs of the cluster's image store: on the disk, on the wire, and as images of this node."""
