"""The decisions about stacks that follow git. Pure."""
