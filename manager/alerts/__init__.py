"""The decisions about alerts: rules, damping, and who is told. Pure."""
