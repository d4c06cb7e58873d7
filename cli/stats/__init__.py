"""Shows the history of nodes and services in a terminal."""
