"""There are no models, but Django sends the signals of ``migrate`` only for applications that have this module."""
