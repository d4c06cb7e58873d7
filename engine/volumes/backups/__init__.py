"""The API of backups to a target."""
