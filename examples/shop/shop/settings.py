"""Settings for development. The shop uses PostgreSQL if DATABASE_URL is set, and otherwise the file shop.db."""

import os
import sys
from pathlib import Path

BASE_DIR = Path(__file__).resolve().parents[1]
DEBUG = True
SECRET_KEY = "for development only"
INSTALLED_APPS = ["fencepost.django", "shop"]
ROOT_URLCONF = "shop.views"
WSGI_APPLICATION = "shop.wsgi.application"
TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
TIME_ZONE = "UTC"

url = os.environ.setdefault("DATABASE_URL", f"sqlite:///{BASE_DIR}/shop.db")
if not url.startswith("sqlite:///"):
    from psycopg.conninfo import conninfo_to_dict

    options = conninfo_to_dict(url)
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname", ""), "OPTIONS": options}
else:
    # The node writes to the same file, so a transaction must take the write lock when it begins.
    options = {"transaction_mode": "IMMEDIATE"}
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": url.removeprefix("sqlite:///"), "OPTIONS": options}

# The worker's threads keep their connections. The development server has a new thread for each request, and cannot.
max_age_s = 0 if "runserver" in sys.argv else 60
DATABASES = {"default": {**database, "CONN_MAX_AGE": max_age_s, "CONN_HEALTH_CHECKS": True}}
