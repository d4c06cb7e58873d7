"""How backups, restores and moves stop tasks for a while."""
