"""The daemon's listeners, and the application that they serve."""
