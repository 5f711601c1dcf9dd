"""Flask-Session: a session on the server lasts over requests and ends at logout."""

import os

import redis
from flask import Flask, session
from flask_session import Session

app, store = Flask("app"), redis.Redis("127.0.0.1", int(os.environ["PORT"]))
app.config.update(SESSION_TYPE="redis", SESSION_REDIS=store, SESSION_KEY_PREFIX="session:")
Session(app)


@app.route("/")
def visit():
    session["n"] = session.get("n", 0) + 1
    return str(session["n"])


@app.route("/out")
def logout():
    session.clear()
    return ""


web = app.test_client()
assert [web.get("/").text for _ in range(3)] == ["1", "2", "3"] and store.dbsize() == 1
web.get("/out")
assert store.dbsize() == 0 and web.get("/").text == "1"
