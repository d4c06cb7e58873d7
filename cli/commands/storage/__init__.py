"""The commands `swarm registry storage` and `swarm registry cache`."""
