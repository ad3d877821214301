"""Tests authentication, login throttling and reloading of accounts, on a fake clock."""

import asyncio
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest

from kvgossip.model.permissions import Action, Permission
from kvgossip.security.auth import password_verifier
from kvgossip.security.auth.accounts_file import AccountsError
from kvgossip.security.auth.authenticator import AuthenticationError, Authenticator, AuthFailure
from kvgossip.security.auth.password_hash import PasswordHash
from kvgossip.security.auth.password_verifier import FREE_ATTEMPTS
from kvgossip.security.files import write_atomically
from tests.security.accounts import basic, password, token, write_accounts
from tests.waiting import until_async

CLIENT_IP = "192.0.2.1"
OTHER_IP = "192.0.2.2"


class FakeEnvironment:
    """A clock that advances on ``sleep``, and a record of log events."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.sleeps: list[float] = []
        self.events: list[tuple[str, dict[str, str | int]]] = []

    def clock(self) -> float:
        return self.now_s

    async def sleep(self, seconds: float) -> None:
        self.sleeps.append(seconds)
        self.now_s += seconds
        await asyncio.sleep(0)

    def report(self, name: str, fields: dict[str, str | int]) -> None:
        self.events.append((name, fields))


@pytest.fixture
def env() -> FakeEnvironment:
    return FakeEnvironment()


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return write_accounts(
        tmp_path / "accounts",
        ada=[password("open sesame"), "write app/"],
        ci=[token("secret-token"), "read", "operate"],
    )


@pytest.fixture
def authenticator(path: Path, env: FakeEnvironment) -> Authenticator:
    return Authenticator(path, env.report, clock=env.clock, sleep=env.sleep)


def run(scenario: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Let each password check outlast the loop iteration that starts it, although the test hashes are cheap.

    On Python 3.14, a thread that finishes at once completes its future before the caller awaits it.
    """

    async def main() -> None:
        loop = asyncio.get_running_loop()
        run_in_executor = loop.run_in_executor

        async def run_later(*arguments: Any) -> Any:
            await asyncio.sleep(0)
            return await run_in_executor(*arguments)

        loop.run_in_executor = run_later
        await scenario()

    asyncio.run(main())


async def expect_failure(
    authenticator: Authenticator, authorization: str | None, client: str = CLIENT_IP
) -> AuthenticationError:
    with pytest.raises(AuthenticationError) as caught:
        await authenticator.authenticate(authorization, client)
    return caught.value


@pytest.mark.parametrize(
    ("header", "name"),
    [
        ("Bearer secret-token", "ci"),
        ("bearer   secret-token ", "ci"),
        (basic("ci", "secret-token"), "ci"),
        (basic("ada", "open sesame"), "ada"),
        (basic("ada", "open sesame").replace("Basic", "BASIC ").rstrip("="), "ada"),
    ],
)
def test_password_or_token_authenticates_an_account(
    authenticator: Authenticator, header: str, name: str
) -> None:
    assert asyncio.run(authenticator.authenticate(header, CLIENT_IP)).name == name


def test_a_password_is_checked_once(authenticator: Authenticator, monkeypatch: pytest.MonkeyPatch) -> None:
    header = basic("ada", "open sesame")
    assert authenticator.authenticate_cached(header, CLIENT_IP) is None

    async def scenario() -> None:
        found = await asyncio.gather(
            *(authenticator.authenticate(header, f"192.0.2.{i}") for i in range(200))
        )
        assert {account.name for account in found} == {"ada"}

    checks: list[str] = []
    check = PasswordHash.verify
    monkeypatch.setattr(
        PasswordHash, "verify", lambda stored, text: checks.append(text) or check(stored, text)
    )
    run(scenario)
    assert checks == ["open sesame"]
    assert authenticator.authenticate_cached(header, CLIENT_IP) == asyncio.run(
        authenticator.authenticate(header, CLIENT_IP)
    )


def test_token_is_accepted_immediately_and_only_for_its_own_account(authenticator: Authenticator) -> None:
    found = authenticator.authenticate_cached("Bearer secret-token", CLIENT_IP)
    assert found is not None
    assert found.name == "ci"
    assert authenticator.authenticate_cached(basic("ada", "secret-token"), CLIENT_IP) is None


@pytest.mark.parametrize(
    ("header", "message"),
    [
        (None, "send a name and a password, or a token"),
        ("", "the Basic or Bearer"),
        ("Digest username=ada", "the Basic or Bearer"),
        ("hidden-token", "the Basic or Bearer"),
        ("Basic", "no colon"),
        ("Basic %%%", "not base64"),
        ("Basic aGlkZGVu", "no colon"),
        ("Bearer", "exactly one token"),
        ("Bearer hidden token", "exactly one token"),
    ],
)
def test_malformed_header_is_rejected_without_being_quoted(
    authenticator: Authenticator, header: str | None, message: str
) -> None:
    async def scenario() -> None:
        error = await expect_failure(authenticator, header)
        assert message in str(error)
        assert "hidden" not in str(error)
        assert error.retry_after_s is None

    run(scenario)
    assert authenticator.failure_counts[AuthFailure.MISSING if header is None else AuthFailure.MALFORMED] == 1


@pytest.mark.parametrize("encoding", ["utf-8", "latin-1"])
def test_accented_password_matches_in_any_encoding(path: Path, env: FakeEnvironment, encoding: str) -> None:
    write_accounts(path, zoë=[password("cafe\u0301 noir")])
    authenticator = Authenticator(path, env.report)
    assert (
        asyncio.run(authenticator.authenticate(basic("zoë", "café noir", encoding), CLIENT_IP)).name == "zoë"
    )


def test_unknown_name_and_wrong_password_are_indistinguishable(
    authenticator: Authenticator, monkeypatch: pytest.MonkeyPatch
) -> None:
    checks: list[str] = []
    monkeypatch.setattr(PasswordHash, "verify", lambda stored, text: bool(checks.append(text)))

    async def scenario() -> None:
        errors = {
            str(await expect_failure(authenticator, basic(name, name + "-guess")))
            for name in ("ada", "ci", "eve")
        }
        assert errors == {"No account has this name and password"}

    run(scenario)
    assert checks == ["ada-guess", "ci-guess", "eve-guess"]


def test_password_of_another_account_is_rejected(authenticator: Authenticator) -> None:
    async def scenario() -> None:
        await expect_failure(authenticator, basic("ci", "open sesame"))
        await expect_failure(authenticator, basic("eve", "open sesame"))

    run(scenario)


def test_failed_logins_are_increasingly_delayed_and_then_rejected(
    authenticator: Authenticator, env: FakeEnvironment
) -> None:
    async def scenario() -> None:
        waits: list[int | None] = []
        for index in range(20):
            error = await expect_failure(authenticator, basic("ada", f"guess {index}"))
            waits.append(error.retry_after_s)
            env.now_s += error.retry_after_s or 0
        assert env.sleeps == [0.5, 1.0, 2.0]
        assert [wait_s for wait_s in waits if wait_s][:6] == [4, 8, 16, 32, 60, 60]
        assert env.events == [
            ("guesses-slowed", {"reason": "too many wrong passwords or tokens", "client": CLIENT_IP})
        ]
        assert authenticator.failure_counts[AuthFailure.THROTTLED] == len(
            [wait_s for wait_s in waits if wait_s]
        )

    run(scenario)


def test_concurrent_attempts_are_throttled_too(authenticator: Authenticator, env: FakeEnvironment) -> None:
    async def scenario() -> None:
        headers = [basic("ada", f"guess {index}") for index in range(60)]
        errors = await asyncio.gather(*(expect_failure(authenticator, header) for header in headers))
        checked = [error for error in errors if error.retry_after_s is None]
        assert len(checked) <= FREE_ATTEMPTS + 3

    run(scenario)


def test_correct_password_after_a_few_failures_is_not_delayed(
    authenticator: Authenticator, env: FakeEnvironment
) -> None:
    async def scenario() -> None:
        for index in range(FREE_ATTEMPTS - 1):
            await expect_failure(authenticator, basic("ada", f"mistake {index}"))
        assert (await authenticator.authenticate(basic("ada", "open sesame"), CLIENT_IP)).name == "ada"

    run(scenario)
    assert env.sleeps == []


def test_throttle_spares_authenticated_clients_and_other_addresses(
    authenticator: Authenticator, env: FakeEnvironment
) -> None:
    async def scenario() -> None:
        await authenticator.authenticate(basic("ada", "open sesame"), CLIENT_IP)
        while (
            await expect_failure(authenticator, basic("ada", f"guess {len(env.sleeps)} {env.now_s}"))
        ).retry_after_s is None:
            env.now_s += 0.01
        sleep_count = len(env.sleeps)
        assert (await authenticator.authenticate(basic("ada", "open sesame"), CLIENT_IP)).name == "ada"
        assert (await authenticator.authenticate("Bearer secret-token", CLIENT_IP)).name == "ci"
        assert (await expect_failure(authenticator, basic("ada", "mistake"), OTHER_IP)).retry_after_s is None
        assert len(env.sleeps) == sleep_count

    run(scenario)


def test_throttled_address_cannot_detect_a_correct_password(
    authenticator: Authenticator, env: FakeEnvironment
) -> None:
    async def scenario() -> None:
        await authenticator.authenticate(basic("ada", "open sesame"), OTHER_IP)
        while (await expect_failure(authenticator, basic("ada", f"guess {env.now_s}"))).retry_after_s is None:
            env.now_s += 0.01
        wrong, right = [
            await expect_failure(authenticator, basic("ada", text)) for text in ("a guess", "open sesame")
        ]
        assert (str(right), right.retry_after_s) == (str(wrong), wrong.retry_after_s)
        assert authenticator.authenticate_cached(basic("ada", "open sesame"), CLIENT_IP) is None
        assert (await authenticator.authenticate("Bearer secret-token", CLIENT_IP)).name == "ci"

    run(scenario)


def test_repeated_wrong_password_counts_once(
    authenticator: Authenticator, env: FakeEnvironment, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        for _ in range(100):
            assert (await expect_failure(authenticator, basic("ada", "an old one"))).retry_after_s is None

    checks: list[str] = []
    monkeypatch.setattr(PasswordHash, "verify", lambda stored, text: bool(checks.append(text)))
    run(scenario)
    assert checks == ["an old one"]
    assert env.sleeps == []


def test_same_attempt_from_many_addresses_is_hashed_once(
    authenticator: Authenticator, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        header = basic("ada", "123456")
        await asyncio.gather(
            *(expect_failure(authenticator, header, f"192.0.2.{index}") for index in range(100))
        )
        assert len(authenticator._verifier._throttle) == 100

    checks: list[str] = []
    monkeypatch.setattr(PasswordHash, "verify", lambda stored, text: bool(checks.append(text)))
    run(scenario)
    assert checks == ["123456"]
    assert not authenticator._verifier._queue


def test_canceled_attempt_counts_as_a_failure(authenticator: Authenticator, env: FakeEnvironment) -> None:
    async def scenario() -> None:
        for index in range(FREE_ATTEMPTS):
            guess = asyncio.create_task(authenticator.authenticate(basic("ada", f"guess {index}"), CLIENT_IP))
            while not authenticator._verifier._lock.locked():
                await asyncio.sleep(0)
            guess.cancel()
            await asyncio.gather(guess, return_exceptions=True)
        await expect_failure(authenticator, basic("ada", "guess"))

    run(scenario)
    assert env.sleeps == [0.5]


def test_full_verification_queue_rejects_with_a_retry_time(
    authenticator: Authenticator, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(password_verifier, "QUEUED_MAX", 3)

    async def scenario() -> None:
        headers = [basic("ada", f"guess {index}") for index in range(5)]
        errors = await asyncio.gather(
            *(
                expect_failure(authenticator, header, f"192.0.2.{index}")
                for index, header in enumerate(headers)
            )
        )
        assert [error.retry_after_s is None for error in errors] == [True, True, True, False, False]

    run(scenario)
    assert authenticator.failure_counts[AuthFailure.BUSY] == 2
    assert not authenticator._verifier._queue


def test_cached_password_behind_queued_failures_is_throttled(
    authenticator: Authenticator, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All attempts arrive in one iteration of the event loop, before any failure is counted."""
    monkeypatch.setattr(password_verifier, "THROTTLE_WAIT_S_MAX", 0)
    right = basic("ada", "open sesame")

    async def scenario() -> None:
        await authenticator.authenticate(right, OTHER_IP)
        headers = [*(basic("ada", f"guess {index}") for index in range(20)), right]
        errors = await asyncio.gather(*(expect_failure(authenticator, header) for header in headers))
        assert {error.failure for error in errors[FREE_ATTEMPTS:]} == {AuthFailure.THROTTLED}
        assert (await authenticator.authenticate(right, "192.0.2.3")).name == "ada"

    run(scenario)


def test_disconnecting_while_queued_counts_as_a_failure(
    authenticator: Authenticator, env: FakeEnvironment
) -> None:
    async def scenario() -> None:
        async with authenticator._verifier._lock:
            for index in range(FREE_ATTEMPTS):
                guess = asyncio.create_task(expect_failure(authenticator, basic("ada", f"guess {index}")))
                await asyncio.sleep(0)
                guess.cancel()
                await asyncio.gather(guess, return_exceptions=True)
        await expect_failure(authenticator, basic("ada", "guess"))

    run(scenario)
    assert env.sleeps == [0.5]


def test_full_queue_does_not_reveal_a_cached_password(
    authenticator: Authenticator, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(password_verifier, "QUEUED_MAX", 1)

    async def scenario() -> None:
        await authenticator.authenticate(basic("ada", "open sesame"), OTHER_IP)
        async with authenticator._verifier._lock:
            queued = asyncio.create_task(expect_failure(authenticator, basic("ada", "mistake"), OTHER_IP))
            await asyncio.sleep(0)
            for text in ("a guess", "open sesame"):
                assert (await expect_failure(authenticator, basic("ada", text))).failure is AuthFailure.BUSY
        await queued

    run(scenario)


# -- reloading


def run_with_reloading(
    authenticator: Authenticator, scenario: Callable[[], Coroutine[Any, Any, None]]
) -> None:
    async def main() -> None:
        task = asyncio.create_task(authenticator.reload_on_change())
        try:
            await scenario()
        finally:
            task.cancel()

    asyncio.run(main())


def test_reload_applies_changes_and_logs_them_in_one_event(
    authenticator: Authenticator, env: FakeEnvironment, path: Path
) -> None:
    changed: list[int] = []
    authenticator.on_change(lambda: changed.append(len(authenticator.accounts.definitions)))

    async def scenario() -> None:
        ada = await authenticator.authenticate(basic("ada", "open sesame"), CLIENT_IP)
        ci = await authenticator.authenticate("Bearer secret-token", CLIENT_IP)
        assert authenticator.is_allowed(ada, Permission(Action.WRITE, "app/x"))
        assert authenticator.is_allowed(ci, Permission(Action.OPERATE))
        lines = path.read_text().replace("write app/", "read app/").partition("account ci")[0]
        path.write_text(lines + "account eve\n")
        await until_async(lambda: changed)
        assert not authenticator.is_allowed(ada, Permission(Action.WRITE, "app/x"))
        assert authenticator.is_allowed(ada, Permission(Action.READ, "app/x"))
        assert not authenticator.is_allowed(ci, Permission(Action.OPERATE))
        assert authenticator.authenticate_cached("Bearer secret-token", CLIENT_IP) is None
        cached = authenticator.authenticate_cached(basic("ada", "open sesame"), CLIENT_IP)
        assert cached is not None, "the password is the same"
        assert [str(permission) for permission in cached.permissions] == ["read app/"]

    run_with_reloading(authenticator, scenario)
    assert changed == [2]
    assert env.events == [("accounts-changed", {"added": "eve", "removed": "ci", "changed": "ada"})]


def test_password_change_invalidates_cached_credentials(authenticator: Authenticator, path: Path) -> None:
    changed: list[bool] = []
    authenticator.on_change(lambda: changed.append(True))

    async def scenario() -> None:
        ada = await authenticator.authenticate(basic("ada", "open sesame"), CLIENT_IP)
        await expect_failure(authenticator, basic("ada", "another one"))
        write_accounts(path, ada=[password("another one"), "write app/"])
        await until_async(lambda: changed)
        assert not authenticator.is_allowed(ada, Permission(Action.READ, "app/x"))
        assert authenticator.authenticate_cached(basic("ada", "open sesame"), CLIENT_IP) is None
        assert authenticator.is_allowed(
            await authenticator.authenticate(basic("ada", "another one"), CLIENT_IP),
            Permission(Action.READ, "app/x"),
        )

    run_with_reloading(authenticator, scenario)


@pytest.mark.parametrize("problem", ["missing", "broken", "empty"])
def test_invalid_file_keeps_the_previous_accounts(
    authenticator: Authenticator, env: FakeEnvironment, path: Path, problem: str
) -> None:
    good = path.read_text()

    async def scenario() -> None:
        if problem == "missing":
            path.unlink()
        else:
            path.write_text("nonsense" if problem == "broken" else "")
        await until_async(lambda: env.events)
        seen = len(env.sleeps)
        await until_async(lambda: len(env.sleeps) > seen + 20)
        assert authenticator.authenticate_cached("Bearer secret-token", CLIENT_IP) is not None
        assert authenticator.has_reload_failed
        write_atomically(path, good.encode())  # the node retries a missing file at every poll
        await until_async(lambda: len(env.events) > 1)
        assert not authenticator.has_reload_failed

    run_with_reloading(authenticator, scenario)
    assert [name for name, _ in env.events] == ["accounts-refused", "accounts-changed"], "one event each"
    assert "stay in effect" in str(env.events[0][1]["reason"])


@pytest.mark.parametrize("last_line", ["write ap", "write", "write a"])
def test_truncated_file_grants_no_additional_permissions(
    authenticator: Authenticator, env: FakeEnvironment, path: Path, last_line: str
) -> None:
    async def scenario() -> None:
        ada = await authenticator.authenticate(basic("ada", "open sesame"), CLIENT_IP)
        truncated = path.read_text().partition("write app/")[0] + last_line
        path.write_text(truncated)
        await until_async(lambda: env.events)
        assert not authenticator.is_allowed(ada, Permission(Action.WRITE, "apple"))
        path.write_text(truncated + "\n")
        await until_async(lambda: len(env.events) > 1)
        assert authenticator.is_allowed(ada, Permission(Action.WRITE, "apple")) == "apple".startswith(
            last_line[6:]
        )

    run_with_reloading(authenticator, scenario)
    (first, message), (second, _) = env.events
    assert (first, second) == ("accounts-refused", "accounts-changed")
    assert "line 3: the file may be truncated" in str(message["reason"])


@pytest.mark.parametrize("last_line", ["write app/", "write app/x", "read other/", "# done", "  "])
def test_missing_final_newline_is_otherwise_accepted(
    authenticator: Authenticator, env: FakeEnvironment, path: Path, last_line: str
) -> None:
    async def scenario() -> None:
        path.write_text(f"account ada\n{password('another one')}\n{last_line}")
        await until_async(lambda: env.events)

    run_with_reloading(authenticator, scenario)
    assert [name for name, _ in env.events] == ["accounts-changed"]


def test_failing_hook_does_not_stop_reloading(authenticator: Authenticator, path: Path) -> None:
    changed: list[int] = []

    def fail() -> None:
        raise RuntimeError

    authenticator.on_change(fail)
    authenticator.on_change(lambda: changed.append(len(authenticator.accounts.definitions)))

    async def scenario() -> None:
        for count in (1, 3):
            write_accounts(path, **{f"a{index}": [] for index in range(count)})
            await until_async(lambda: changed and changed[-1] == count)  # noqa: B023

    run_with_reloading(authenticator, scenario)


def test_missing_or_empty_file_fails_with_the_command_to_fix_it(tmp_path: Path, env: FakeEnvironment) -> None:
    with pytest.raises(AccountsError, match="kvgossip account add"):
        Authenticator(tmp_path / "none", env.report)
    (tmp_path / "empty").write_text("# nobody yet\n")
    with pytest.raises(AccountsError, match="kvgossip account add"):
        Authenticator(tmp_path / "empty", env.report)
