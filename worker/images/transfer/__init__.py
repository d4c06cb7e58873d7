"""Pulls and pushes images, with the built-in client or with skopeo."""
