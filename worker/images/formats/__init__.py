"""The JSON of images: configurations, manifests and indexes."""
