"""Counts the words of new entries in the background."""

import signal
import sys
import time

import psycopg2

from database import query

# The first process of a container ignores the signals that it does not handle.
signal.signal(signal.SIGTERM, lambda *_: sys.exit())

while True:
    try:
        while entry := query("SELECT id, text FROM entries WHERE words IS NULL LIMIT 1"):
            number, text = entry
            query("UPDATE entries SET words = %s WHERE id = %s RETURNING id", len(text.split()), number)
    except psycopg2.OperationalError as error:
        print(error, file=sys.stderr)  # The database may be restarting.
    time.sleep(1)
