"""Everything about the build is in pyproject.toml; this file only refuses a checkout that cannot be built.

Where git could not make symbolic links, each link in src/fencepost is a small text file. setuptools
would not mind: it would find no packages behind them and build a wheel with nothing in it. Nor would it mind a
link whose folder was not copied, as in a container's build context.
"""

from pathlib import Path

from setuptools import setup

PACKAGE = Path(__file__).resolve().parent / "src" / "fencepost"

if (PACKAGE / "raft").is_file():
    raise SystemExit(
        "this checkout has no symbolic links (src/fencepost/raft is a text file): "
        "run `git config core.symlinks true` and `git checkout -- src`, "
        "or install a wheel that was built from a checkout that has them"
    )

links = (path for path in PACKAGE.iterdir() if path.is_symlink())
if missing := sorted(link.name for link in links if not (link / "__init__.py").is_file()):
    raise SystemExit(f"these source folders are missing beside src: {', '.join(missing)}")

setup()
