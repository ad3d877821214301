"""A Django site with the stock authentication views: ``python django_site.py PORT``, or ``migrate``.

It runs with release 0.3.0 as well as with the present code.
"""

import sys

import django
from django.conf import settings
from django.core.cache import cache
from django.core.management import call_command
from django.http import HttpResponse, JsonResponse
from django.urls import path

import kvgossip

PASSWORD = "first password"
FORM = "{% csrf_token %}{{ form.errors }}"


def whoami(request):
    return HttpResponse(request.user.username or "nobody")


def visit(request):
    request.session["visits"] = request.session.get("visits", 0) + 1
    return HttpResponse(str(request.session["visits"]))


def use_cache(request, method):
    if method == "fill":
        cache.set_many({"count": 41, "flag": True, "huge": 2**70, "list": [1]})
    elif method == "incr":
        cache.incr("count")
    return JsonResponse(cache.get_many(["count", "flag", "huge", "list"]))


def routes():
    from django.contrib.auth import views

    return [
        path("", whoami),
        path("visit", visit),
        path("cache/<method>", use_cache),
        path("version", lambda request: HttpResponse(kvgossip.__version__)),
        path("login", views.LoginView.as_view(template_name="form", next_page="/")),
        path("password", views.PasswordChangeView.as_view(template_name="form", success_url="/")),
        path("logout", views.LogoutView.as_view(next_page="/")),
    ]


if __name__ == "__main__":
    settings.configure(
        DEBUG=True,
        SECRET_KEY="k" * 50,
        ROOT_URLCONF="__main__",
        ALLOWED_HOSTS=["*"],
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
        MIDDLEWARE=[
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.middleware.csrf.CsrfViewMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
        ],
        TEMPLATES=[
            {
                "BACKEND": "django.template.backends.django.DjangoTemplates",
                "OPTIONS": {"loaders": [("django.template.loaders.locmem.Loader", {"form": FORM})]},
            }
        ],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "users.sqlite3"}},
        PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],  # fast
        SESSION_ENGINE="kvgossip.django.sessions",
        KVGOSSIP_SESSION_PREFIX="django-sessions/",
        CACHES={"default": {"BACKEND": "kvgossip.django.cache.Cache", "LOCATION": "cache/"}},
    )
    django.setup()
    urlpatterns = routes()
    if sys.argv[1] == "migrate":
        from django.contrib.auth.models import User

        call_command("migrate", verbosity=0)
        User.objects.create_user("ada", password=PASSWORD)
    else:
        call_command("runserver", "--noreload", sys.argv[1])
