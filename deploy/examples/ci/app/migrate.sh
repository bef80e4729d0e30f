#!/bin/sh
# The previous version still runs during and after this, so only add tables and columns here.
echo "the database is up to date"
