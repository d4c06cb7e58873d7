"""Keeps passes over large services fast; nothing here changes a plan."""
