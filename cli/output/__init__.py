"""Tables, templates, progress and streams on the user's terminal."""
