"""Stores the entries of a guestbook, and shows them."""

import flask

from database import query

app = flask.Flask(__name__)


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
