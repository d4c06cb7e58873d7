"""The handlers of the routes that `engine.routes.signin` declares."""
