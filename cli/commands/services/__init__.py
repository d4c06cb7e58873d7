"""The commands for services and their tasks."""
