"""The views of a Django site that counts the visits of each session."""

from asgiref.sync import sync_to_async
from django.http import HttpResponse, StreamingHttpResponse
from django.urls import path

from kvgossip.django.sessions import SessionStore

OURS = "kvgossip.django.middleware.SessionMiddleware"


def visit(request):
    request.session["visits"] = request.session.get("visits", 0) + 1
    request.session.save()
    return HttpResponse(f"{request.session['visits']} {request.session.session_key}")


async def async_visit(request):
    return await sync_to_async(reopen)(request)


def stream(request):
    request.session["streamed"] = True
    return StreamingHttpResponse(request.session.session_key for _ in range(1))


def reopen(request):
    """Replace the session as allauth does, and check that the replacement reads the write before it."""
    request.session["reopened"] = True
    request.session.save()
    key, token = request.session.session_key, request.session._attach().client.session
    assert token
    assert SessionStore()._handle_for(key).client.session == token
    assert not SessionStore("another-session")._attach().client.session
    request.session = type(request.session)(session_key=key)
    assert request.session._attach().client.session == token
    return visit(request)


def page(response):
    visits, key = response.content.decode().split()
    return int(visits), key


urlpatterns = [path("", visit), path("async", async_visit), path("stream", stream), path("reopen", reopen)]
