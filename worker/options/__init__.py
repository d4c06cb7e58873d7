"""The container options that tasks and standalone containers share. Pure."""
