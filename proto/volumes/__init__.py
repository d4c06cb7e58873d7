"""The labels, reports and records of volumes and their backups."""
