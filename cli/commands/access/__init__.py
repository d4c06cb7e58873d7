"""The commands for users, teams, collections, roles and grants."""
