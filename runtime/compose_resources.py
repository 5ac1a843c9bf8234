from .definitions import make_resources as make_resources
