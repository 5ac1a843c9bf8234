"""The SQLite resource for tests that need a real resource and do not care how it is defined."""


def sqlite_ledger(path: str = "ledger.db", *, constraint: str = "", cents: str = ":cents") -> str:
    """The TOML of the resource ``ledger``, whose effect ``credit`` inserts the SQL expression ``cents``.

    ``constraint`` applies to that column. The table has no unique key, so a command applied twice shows as two rows.
    """
    return f"""
[resources.ledger]
kind = "sqlite"
path = "{path}"
schema = "CREATE TABLE IF NOT EXISTS entries(operation TEXT, lane TEXT, cents INTEGER {constraint})"
effects.credit.sql = "INSERT INTO entries VALUES (:operation_id, :lane, {cents})"
"""
