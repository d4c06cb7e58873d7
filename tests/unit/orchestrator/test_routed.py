"""Where the tasks of a routed service are placed in a cluster of mixed versions."""
