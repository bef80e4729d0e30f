from alembic import op

revision = "1"
down_revision = None


def upgrade():
    op.execute("CREATE TABLE entries (id serial PRIMARY KEY, text text NOT NULL, words integer)")
