"""The APIs of the volumes' trash, replication and backups."""
