"""The routes for the storage of blobs and the pull-through cache."""

from __future__ import annotations

from engine.gate.route import Route

ROUTES: tuple[Route, ...] = ()
