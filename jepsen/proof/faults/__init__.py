"""Every kind of fault, by name. Plans refer to these names, and the modules here implement them."""

from importlib import import_module
from pkgutil import iter_modules

from .kind import KINDS, Kind

__all__ = ["KINDS", "Kind"]

# A module registers its faults when it is imported. The order is alphabetical, and a seed's plan depends on it.
for _module in iter_modules(__path__):
    import_module(f".{_module.name}", __name__)
