"""User namespaces, and the namespaces that containers share."""
