"""Caches, sessions and a rate limiter of Django and Flask, with one application per node. Arguments: a function, the ports."""

import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import django
import redis
from django.conf import settings
from django.core.cache import caches
from django.test import RequestFactory
from flask import Flask, session
from flask_caching import Cache
from flask_session import Session

PAGE = "n" * 2_000_000


def use_cache(first, second):
    """Django and Flask-Caching name these methods alike."""
    first.set("page", "old", 600)
    assert second.get("page") == "old"
    first.set("page", PAGE, 600)
    assert second.get("page") == PAGE, "a page that grew to 2 MB is stale"
    assert first.add("once", 1, 600) and not second.add("once", 2, 600)
    first.set("brief", 1, 1)
    time.sleep(1.1)
    assert second.get("brief") is None, "an entry outlived its timeout"
    entries = {f"entry:{number}": number for number in range(500)}
    first.set_many(entries, 600)
    assert all(second.get(key) == number for key, number in entries.items())
    second.clear()
    assert not any(first.get(key) for key in entries), "entries survived clear()"


def configure_django(urls):
    """Returns the names of the caches, one per node."""
    backend = "django.core.cache.backends.redis.RedisCache"
    nodes = {f"node{node}": {"BACKEND": backend, "LOCATION": url} for node, url in enumerate(urls)}
    settings.configure(CACHES={"default": nodes["node0"], **nodes})
    django.setup()
    return list(nodes)


def django_cache(urls):
    from django.contrib.sessions.backends.cache import SessionStore

    def store(node, key=None):
        settings.SESSION_CACHE_ALIAS = names[node]
        return SessionStore(key)

    names = configure_django(urls)
    use_cache(caches[names[0]], caches[names[1]])
    guest = store(0)
    guest["cart"] = "tea"
    guest.save()
    user = store(1, guest.session_key)
    user.cycle_key()
    key = user.session_key
    assert store(2, key).get("cart") == "tea" and not store(2).exists(guest.session_key), "login did not move the session"
    user.flush()
    assert not store(0).exists(key), "the session survived logout"


def django_ratelimit(urls):
    from django_ratelimit.core import is_ratelimited

    def request(turn):
        # The library reads its cache from a global setting, so threads take whichever node was named last.
        settings.RATELIMIT_USE_CACHE = names[turn % len(names)]
        return is_ratelimited(RequestFactory().get("/"), group="page", key="ip", rate="100/3650d", increment=True)

    names = configure_django(urls)
    with ThreadPoolExecutor(30) as threads:
        limited = Counter(threads.map(request, range(300)))
    assert limited[False] == 100, f"a limit of 100 admitted {limited[False]}"


def flask_caching(urls):
    use_cache(*(Cache(Flask(__name__), config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": url}) for url in urls[:2]))


def flask_session(urls):
    def application(url):
        app = Flask(__name__)
        app.config.update(SESSION_TYPE="redis", SESSION_REDIS=redis.from_url(url), TESTING=True)
        Session(app)

        @app.get("/<action>")
        def page(action):
            session["visits"] = visits = session.get("visits", 0) + 1
            if action == "login":
                app.session_interface.regenerate(session)
            if action == "logout":
                session.clear()
            return str(visits)

        return app

    def visit(node, action, cookie):
        browser = apps[node].test_client()
        if cookie:
            browser.set_cookie("session", cookie.value)
        return int(browser.get(f"/{action}").text), browser.get_cookie("session")

    apps = [application(url) for url in urls]
    _, guest = visit(0, "home", None)
    visits, user = visit(1, "login", guest)
    assert visits == 2 and visit(2, "home", guest)[0] == 1, "login did not move the session"
    assert visit(2, "logout", user)[0] == 3 and visit(0, "home", user)[0] == 1, "the session survived logout"


globals()[sys.argv[1]]([f"redis://127.0.0.1:{port}" for port in sys.argv[2:]])
