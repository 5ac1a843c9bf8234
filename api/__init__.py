"""The admin API. Each method is defined once, in the module of its topic. :mod:`.method` explains the format."""
