"""A node's part in backups: reads and fills its volumes, as the leader orders."""
