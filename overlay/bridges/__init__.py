"""User-defined bridge networks: Linux bridges of the node, and the containers on them."""
