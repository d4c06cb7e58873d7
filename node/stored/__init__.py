"""What a node keeps in its state directory about its place in the cluster."""
