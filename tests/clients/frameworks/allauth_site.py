"""A Django site with django-allauth's session list and django-axes: ``python allauth_site.py PORT``.

``migrate`` in place of the port creates the database, and tries the system checks and the test client.
The variable ``DATABASE`` can hold the JSON of another database than SQLite.
"""

import json
import os
import sys

import django
from django.conf import settings
from django.core.management import call_command
from django.http import HttpResponse, JsonResponse
from django.urls import include, path

PASSWORD = "first password"
SQLITE = {"ENGINE": "django.db.backends.sqlite3", "NAME": "users.sqlite3"}


def whoami(request):
    request.session["visits"] = request.session.get("visits", 0) + 1
    return HttpResponse(request.user.username or "nobody")


def records(request):
    """Return the keys that allauth lists, and for each login whether axes has recorded its logout."""
    from allauth.usersessions.models import UserSession
    from axes.models import AccessLog

    keys = [session.session_key for session in UserSession.objects.order_by("pk")]
    logouts = [log.logout_time is not None for log in AccessLog.objects.order_by("pk")]
    return JsonResponse({"keys": keys, "logouts": logouts})


def prepare():
    from axes.models import AccessLog
    from django.contrib.auth.models import User
    from django.test import Client

    call_command("check", fail_level="WARNING")
    call_command("migrate", verbosity=0)
    browser = Client()
    browser.force_login(
        User.objects.create_user("ada", password=PASSWORD), settings.AUTHENTICATION_BACKENDS[1]
    )
    assert browser.get("/").content == b"ada"
    browser.post("/accounts/logout/")
    assert AccessLog.objects.get().logout_time is not None
    AccessLog.objects.all().delete()


if __name__ == "__main__":
    contrib = ["admin", "auth", "contenttypes", "humanize", "messages"]
    settings.configure(
        DEBUG=True,
        SECRET_KEY="k" * 50,
        ROOT_URLCONF="__main__",
        ALLOWED_HOSTS=["*"],
        INSTALLED_APPS=[
            *(f"django.contrib.{name}" for name in contrib),
            "allauth",
            "allauth.account",
            "allauth.usersessions",
            "axes",
        ],
        MIDDLEWARE=[
            "kvgossip.django.middleware.SessionMiddleware",
            "django.middleware.csrf.CsrfViewMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
            "django.contrib.messages.middleware.MessageMiddleware",
            "allauth.account.middleware.AccountMiddleware",
            "allauth.usersessions.middleware.UserSessionsMiddleware",
            "axes.middleware.AxesMiddleware",
        ],
        AUTHENTICATION_BACKENDS=[
            "axes.backends.AxesStandaloneBackend",
            "django.contrib.auth.backends.ModelBackend",
        ],
        TEMPLATES=[
            {
                "BACKEND": "django.template.backends.django.DjangoTemplates",
                "APP_DIRS": True,
                "OPTIONS": {
                    "context_processors": [
                        "django.template.context_processors.request",
                        "django.contrib.auth.context_processors.auth",
                        "django.contrib.messages.context_processors.messages",
                    ]
                },
            }
        ],
        DATABASES={"default": json.loads(os.environ.get("DATABASE", "null")) or SQLITE},
        PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],  # fast
        LOGIN_REDIRECT_URL="/",
        USERSESSIONS_TRACK_ACTIVITY=True,
        SESSION_ENGINE="kvgossip.django.sessions",
        KVGOSSIP_SESSION_PREFIX="django-sessions/",
        CACHES={"default": {"BACKEND": "kvgossip.django.cache.Cache", "LOCATION": "cache/"}},
    )
    django.setup()
    urlpatterns = [path("", whoami), path("records", records), path("accounts/", include("allauth.urls"))]
    if sys.argv[1] == "migrate":
        prepare()
    else:
        call_command("runserver", "--noreload", sys.argv[1])
