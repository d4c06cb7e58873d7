"""The images of this node: a content-addressed store, and access to registries."""
