"""A Flask site with Flask-Session in Redis: python flask_site.py PORT REDIS_URL"""

import sys

from flask import Flask, session
from flask_session import Session
from redis import Redis

port, url = sys.argv[1:]
app = Flask(__name__)
app.config.update(
    SESSION_TYPE="redis",
    SESSION_REDIS=Redis.from_url(url, socket_timeout=60),
    SESSION_KEY_PREFIX="session:",
    PERMANENT_SESSION_LIFETIME=3600,
)
Session(app)


@app.get("/visit")
def visit() -> str:
    session["visits"] = session.get("visits", 0) + 1
    return str(session["visits"])


@app.get("/visits")
def visits() -> str:
    return str(session.get("visits", 0))


@app.get("/logout")
def logout() -> str:
    session.clear()
    return "0"


app.run("127.0.0.1", int(port))
