"""What backups and replication both need to copy a volume."""
