"""The operations on subjects, collections, roles and grants."""
