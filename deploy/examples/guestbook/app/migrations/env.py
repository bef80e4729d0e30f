"""Creates the login of the application and migrates the schema, in one transaction."""

from pathlib import Path

import sqlalchemy
from alembic import context


def secret(name):
    return Path("/run/secrets", name).read_text().strip()


def create_login(connection, user, password):
    run = connection.exec_driver_sql
    role = connection.dialect.identifier_preparer.quote(user)
    if not run("SELECT 1 FROM pg_roles WHERE rolname = %s", (user,)).first():
        run(f"CREATE ROLE {role} LOGIN IN ROLE pg_read_all_data, pg_write_all_data")
    run(f"ALTER ROLE {role} PASSWORD %s", (password,))


url = sqlalchemy.engine.URL.create("postgresql+psycopg2", "postgres", secret("admin_password"), "db")
# The parameters of a failed statement can contain the password, so they must not reach the log.
with sqlalchemy.create_engine(url, hide_parameters=True).begin() as connection:
    # While a migration waits for the lock of a table, all requests for that table wait behind it.
    connection.exec_driver_sql("SET lock_timeout = '5s'")
    # By default, the statement of a stopped job continues in the server, and keeps its locks.
    connection.exec_driver_sql("SET client_connection_check_interval = 1000")
    create_login(connection, *secret("app_login").split(":", 1))
    context.configure(connection=connection)
    context.run_migrations()
