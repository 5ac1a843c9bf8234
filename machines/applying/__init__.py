"""What one entry does to the application's machine, wherever that runs."""
