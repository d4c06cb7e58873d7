"""Tests which peers, tunnels and ports can be reached."""
