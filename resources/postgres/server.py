"""Tells a PostgreSQL database from the one that takes its address. Sources and ledgers use the same name for it."""

SERVER = """(to_char(pg_postmaster_start_time() AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US') || '/'
    || (SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database()))"""
"""An expression for the name of the server that answers: when it was started, and the number of the database.

A failover, a restart and a database that is made anew all change it. A pooler cannot hide that, and any role may ask.
"""
