"""The loops that raise alerts and deliver them."""
