"""What Swarm knows of each database engine and its official image."""
