"""The APIs of the cluster's image store: the registry, scanning, storage and disk space."""
