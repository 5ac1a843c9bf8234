"""``python -m fencepost`` is the same as the ``fencepost`` command."""

from .cli.main import main

if __name__ == "__main__":
    main()
