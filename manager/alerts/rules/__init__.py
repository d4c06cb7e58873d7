"""The rules of alerts; `table.py` lists them. Pure."""
