"""The commands for backups to a target."""
