"""What only managers have: the state of the cluster, and the parts that work on it."""
