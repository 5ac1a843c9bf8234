"""Settings for development. The shop uses PostgreSQL if DATABASE_URL is set, and otherwise the file shop.db."""

import os
import sys
from pathlib import Path

DEBUG = True
SECRET_KEY = "for development only"
INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "shop.views"
TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
TIME_ZONE = "UTC"

if url := os.environ.get("DATABASE_URL"):
    from psycopg.conninfo import conninfo_to_dict

    options = conninfo_to_dict(url)
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname", ""), "OPTIONS": options}
else:
    # The node writes to the same file, so a transaction must take the write lock when it begins.
    options = {"transaction_mode": "IMMEDIATE"}
    database = {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": Path(__file__).parents[1] / "shop.db",
        "OPTIONS": options,
    }

# The worker's threads keep their connections. The development server has a new thread for each request, and cannot.
max_age_s = 0 if "runserver" in sys.argv else 60
DATABASES = {"default": {**database, "CONN_MAX_AGE": max_age_s, "CONN_HEALTH_CHECKS": True}}
