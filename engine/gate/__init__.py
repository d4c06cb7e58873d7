"""The gate that every API request passes; `README.md` describes its steps."""
