"""The commands that set up whole clusters."""
