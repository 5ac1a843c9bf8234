"""The properties of commands, fences and answers."""
