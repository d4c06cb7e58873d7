"""What shells use of the machine and the event loop."""
