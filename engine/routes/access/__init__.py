"""The routes /access/v1: subjects, collections, roles and grants. Docker's API has none of them."""

from engine.routes.access import accounts, collections, decisions, grants, groups

ROUTES = (*accounts.ROUTES, *groups.ROUTES, *collections.ROUTES, *grants.ROUTES, *decisions.ROUTES)
