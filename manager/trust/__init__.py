"""Policies that admit only signed or scanned images. Pure."""
