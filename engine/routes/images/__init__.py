"""The routes of images, builds, registries and the cluster's image store."""
