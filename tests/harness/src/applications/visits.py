"""Counts visits in Redis and records them in PostgreSQL."""

import flask
import psycopg2
import redis

app = flask.Flask(__name__)


@app.get("/visits")
def visits():
    number = redis.Redis(host="redis").incr("visits")
    with open("/run/secrets/database-password") as file:
        password = file.read()
    database = psycopg2.connect(host="postgres", user="postgres", password=password)
    with database, database.cursor() as cursor:
        cursor.execute("CREATE TABLE IF NOT EXISTS visits (number integer)")
        cursor.execute("INSERT INTO visits VALUES (%s)", [number])
        cursor.execute("SELECT count(*) FROM visits")
        [recorded] = cursor.fetchone()
    database.close()
    return f"visits: {recorded} {number}\n"
