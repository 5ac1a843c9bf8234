"""SQLAlchemy on the connection of a ``SqliteMachine``. Only a call of a function in ``public`` imports it."""
