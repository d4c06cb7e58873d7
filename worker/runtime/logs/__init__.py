"""The logs of containers: reading, rotating and shipping them."""
