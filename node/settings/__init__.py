"""The daemon's options, from its command line and its configuration file."""
