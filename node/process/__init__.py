"""The daemon's process: its log, its memory, its start and its shutdown."""
