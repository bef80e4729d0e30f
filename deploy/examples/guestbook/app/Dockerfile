FROM python:3
RUN pip install alembic flask gunicorn psycopg2
WORKDIR /app
COPY . .
USER www-data
CMD ["gunicorn", "--bind=0.0.0.0:8000", "--preload", "web:app"]
