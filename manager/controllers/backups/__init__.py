"""The leader's work on backups: it alone reaches the target."""
