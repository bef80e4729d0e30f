"""Stores the entries of a guestbook, and shows them."""

from contextlib import closing
from pathlib import Path

import flask
import psycopg2

app = flask.Flask(__name__)
user, password = Path("/run/secrets/web_login").read_text().strip().split(":", 1)


def query(statement, *values):
    """Commits a statement, and returns its first row."""
    connection = psycopg2.connect(host="db", dbname="postgres", user=user, password=password, connect_timeout=5)
    with closing(connection), connection, connection.cursor() as cursor:
        cursor.execute(statement, values)
        return cursor.fetchone()


@app.post("/")
def add():
    [number] = query("INSERT INTO entries (text) VALUES (%s) RETURNING id", flask.request.get_data(as_text=True))
    return f"entry {number}\n"


@app.get("/<int:number>")
def show(number):
    row = query("SELECT text FROM entries WHERE id = %s", number) or flask.abort(404)
    return flask.Response(", ".join(row) + "\n", mimetype="text/plain")


@app.get("/")
def welcome():
    return "Welcome\n"
