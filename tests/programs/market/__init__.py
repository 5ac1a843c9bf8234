"""A Django project for tests. Its files run only in other processes, because a process has one set of settings."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from ...processes import run_process
from ...project.tree import ROOT

HERE = Path(__file__).parent
LATEST = 2
_SETTINGS = """
import os

INSTALLED_APPS += ["shop"]
TIME_ZONE = "Europe/Vienna"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
if "PLAIN_FILE" in os.environ:
    DATABASES["default"]["NAME"] = os.environ["PLAIN_FILE"]
else:
    DATABASES["default"]["ENGINE"] = "fencepost.django.backend"
"""


def python(folder: Path, *arguments: object, status: int = 0) -> str:
    """Run Python in the project, and return all that it prints."""
    variables = {"PYTHONPATH": os.pathsep.join(map(str, (ROOT / "src", folder)))}
    variables["DJANGO_SETTINGS_MODULE"] = "market.settings"
    line, options = [sys.executable, *map(str, arguments)], {"cwd": folder, "env": os.environ | variables}
    done = run_process(line, stderr=subprocess.STDOUT, timeout=500, exits=status, **options)
    return done.stdout


def releases(folder: Path) -> list[Path]:
    """The first release is what ``startproject`` makes. The second adds a migration, and the third its models."""
    first, second, third = (folder / f"release-{number}" for number in range(LATEST + 1))
    first.mkdir()
    run_process([sys.executable, "-m", "django", "startproject", "market", first])
    with (first / "market/settings.py").open("a") as settings:
        settings.write(_SETTINGS)
    (first / "shop").mkdir()
    (first / "shop/__init__.py").touch()
    models = (HERE / "models.py").read_text()
    lines = models.partition("class Coupon")[0].splitlines(keepends=True)
    (first / "shop/models.py").write_text("".join(line for line in lines if not line.startswith("    code = ")))
    python(first, "-W", "error", "manage.py", "makemigrations", "shop")
    shutil.copytree(first, second)
    shutil.copy(HERE / "codes.py", second / "shop/migrations/0002_codes.py")
    shutil.copytree(second, third)
    (third / "shop/models.py").write_text(models)
    return [first, second, third]
