"""Published ports: ranges, programs of the node that keep a port, and the way back to clients."""
