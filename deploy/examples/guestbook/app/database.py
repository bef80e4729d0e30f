"""Connects to PostgreSQL with the login of the application."""

from contextlib import closing
from pathlib import Path

import psycopg2

user, password = Path("/run/secrets/app_login").read_text().strip().split(":", 1)


def query(statement, *values):
    """Commits a statement, and returns its first row."""
    connection = psycopg2.connect(host="db", dbname="postgres", user=user, password=password, connect_timeout=5)
    with closing(connection), connection, connection.cursor() as cursor:
        cursor.execute(statement, values)
        return cursor.fetchone()
