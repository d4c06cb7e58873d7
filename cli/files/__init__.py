"""The user's files: secrets, keys and backups."""
