"""Who a request comes from. The clock is the test's, so nothing sleeps."""

import asyncio
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest

from kvgossip.model.permissions import Act, Permission
from kvgossip.security.auth import password_verifier as guesses
from kvgossip.security.auth.accounts_file import AccountsError
from kvgossip.security.auth.authenticator import Authenticator, Refusal, UnknownClientError
from kvgossip.security.auth.login_throttle import FREE_COUNT
from kvgossip.security.auth.password_hash import PasswordHash
from tests.security.accounts import basic, password, token, write_accounts

HERE = "192.0.2.1"
ELSEWHERE = "192.0.2.2"


class Watch:
    """A clock that goes on when somebody pauses, and a log."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.pauses: list[float] = []
        self.events: list[tuple[str, dict[str, str | int]]] = []

    def clock(self) -> float:
        return self.now_s

    async def pause(self, seconds: float) -> None:
        self.pauses.append(seconds)
        self.now_s += seconds
        await asyncio.sleep(0)

    def report(self, name: str, fields: dict[str, str | int]) -> None:
        self.events.append((name, fields))


@pytest.fixture
def watch() -> Watch:
    return Watch()


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return write_accounts(
        tmp_path / "accounts",
        ada=[password("open sesame"), "write app/"],
        ci=[token("secret-token"), "read", "operate"],
    )


@pytest.fixture
def guard(path: Path, watch: Watch) -> Authenticator:
    return Authenticator(path, watch.report, clock=watch.clock, pause=watch.pause)


def run(steps: Callable[[], Coroutine[Any, Any, None]]) -> None:
    asyncio.run(steps())


async def refused(guard: Authenticator, authorization: str | None, client: str = HERE) -> UnknownClientError:
    with pytest.raises(UnknownClientError) as caught:
        await guard.identify(authorization, client)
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
def test_an_account_is_known_by_its_password_or_its_token(
    guard: Authenticator, header: str, name: str
) -> None:
    assert asyncio.run(guard.identify(header, HERE)).name == name


def test_a_password_is_checked_once(guard: Authenticator, monkeypatch: pytest.MonkeyPatch) -> None:
    header = basic("ada", "open sesame")
    assert guard.recognise(header, HERE) is None

    async def steps() -> None:
        found = await asyncio.gather(*(guard.identify(header, f"192.0.2.{i}") for i in range(200)))
        assert {account.name for account in found} == {"ada"}

    checks: list[str] = []
    check = PasswordHash.is_of
    monkeypatch.setattr(PasswordHash, "is_of", lambda own, text: checks.append(text) or check(own, text))
    run(steps)
    assert checks == ["open sesame"]
    assert guard.recognise(header, HERE) == asyncio.run(guard.identify(header, HERE))


def test_a_token_is_recognised_at_once_and_only_under_its_own_name(guard: Authenticator) -> None:
    found = guard.recognise("Bearer secret-token", HERE)
    assert found is not None
    assert found.name == "ci"
    assert guard.recognise(basic("ada", "secret-token"), HERE) is None


@pytest.mark.parametrize(
    ("header", "said"),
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
def test_a_broken_header_is_refused_with_its_fault_and_shown_to_nobody(
    guard: Authenticator, header: str | None, said: str
) -> None:
    async def steps() -> None:
        error = await refused(guard, header)
        assert said in str(error)
        assert "hidden" not in str(error)
        assert error.wait_s is None

    run(steps)
    assert guard.refused[Refusal.MISSING if header is None else Refusal.MALFORMED] == 1


@pytest.mark.parametrize("encoding", ["utf-8", "latin-1"])
def test_a_password_with_accents_fits_however_it_is_sent(path: Path, watch: Watch, encoding: str) -> None:
    write_accounts(path, zoë=[password("cafe\u0301 noir")])
    guard = Authenticator(path, watch.report)
    assert asyncio.run(guard.identify(basic("zoë", "café noir", encoding), HERE)).name == "zoë"


def test_a_wrong_name_and_a_wrong_password_get_the_same_answer_after_the_same_work(
    guard: Authenticator, monkeypatch: pytest.MonkeyPatch
) -> None:
    checks: list[str] = []
    monkeypatch.setattr(PasswordHash, "is_of", lambda own, text: bool(checks.append(text)))

    async def steps() -> None:
        answers = {str(await refused(guard, basic(name, name + "-guess"))) for name in ("ada", "ci", "eve")}
        assert answers == {"No account has this name and password"}

    run(steps)
    assert checks == ["ada-guess", "ci-guess", "eve-guess"]


def test_the_password_of_another_account_opens_none(guard: Authenticator) -> None:
    async def steps() -> None:
        await refused(guard, basic("ci", "open sesame"))
        await refused(guard, basic("eve", "open sesame"))

    run(steps)


def test_guesses_wait_longer_and_longer_and_then_are_refused(guard: Authenticator, watch: Watch) -> None:
    async def steps() -> None:
        waits: list[int | None] = []
        for number in range(20):
            error = await refused(guard, basic("ada", f"guess {number}"))
            waits.append(error.wait_s)
            watch.now_s += error.wait_s or 0
        assert watch.pauses == [0.5, 1.0, 2.0]
        assert [wait_s for wait_s in waits if wait_s][:6] == [4, 8, 16, 32, 60, 60]
        assert watch.events == [
            ("guesses-slowed", {"reason": "too many wrong passwords or tokens", "client": HERE})
        ]
        assert guard.refused[Refusal.HELD] == len([wait_s for wait_s in waits if wait_s])

    run(steps)


def test_guesses_that_are_sent_together_are_slowed_down_like_others(
    guard: Authenticator, watch: Watch
) -> None:
    async def steps() -> None:
        headers = [basic("ada", f"guess {number}") for number in range(60)]
        answers = await asyncio.gather(*(refused(guard, header) for header in headers))
        looked_at = [answer for answer in answers if answer.wait_s is None]
        assert len(looked_at) <= FREE_COUNT + 3

    run(steps)


def test_the_right_password_after_a_few_mistakes_gets_in_at_once(guard: Authenticator, watch: Watch) -> None:
    async def steps() -> None:
        for number in range(FREE_COUNT - 1):
            await refused(guard, basic("ada", f"mistake {number}"))
        assert (await guard.identify(basic("ada", "open sesame"), HERE)).name == "ada"

    run(steps)
    assert watch.pauses == []


def test_who_is_known_is_never_held_up_and_neither_is_another_place(
    guard: Authenticator, watch: Watch
) -> None:
    async def steps() -> None:
        await guard.identify(basic("ada", "open sesame"), HERE)
        while (await refused(guard, basic("ada", f"guess {len(watch.pauses)} {watch.now_s}"))).wait_s is None:
            watch.now_s += 0.01
        paused = len(watch.pauses)
        assert (await guard.identify(basic("ada", "open sesame"), HERE)).name == "ada"
        assert (await guard.identify("Bearer secret-token", HERE)).name == "ci"
        assert (await refused(guard, basic("ada", "mistake"), ELSEWHERE)).wait_s is None
        assert len(watch.pauses) == paused

    run(steps)


def test_a_place_that_is_held_up_does_not_learn_which_password_is_right(
    guard: Authenticator, watch: Watch
) -> None:
    async def steps() -> None:
        await guard.identify(basic("ada", "open sesame"), ELSEWHERE)
        while (await refused(guard, basic("ada", f"guess {watch.now_s}"))).wait_s is None:
            watch.now_s += 0.01
        wrong, right = [await refused(guard, basic("ada", text)) for text in ("a guess", "open sesame")]
        assert (str(right), right.wait_s) == (str(wrong), wrong.wait_s)
        assert guard.recognise(basic("ada", "open sesame"), HERE) is None
        assert (await guard.identify("Bearer secret-token", HERE)).name == "ci"

    run(steps)


def test_the_same_wrong_password_again_is_no_new_guess(
    guard: Authenticator, watch: Watch, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def steps() -> None:
        for _ in range(100):
            assert (await refused(guard, basic("ada", "an old one"))).wait_s is None

    checks: list[str] = []
    monkeypatch.setattr(PasswordHash, "is_of", lambda own, text: bool(checks.append(text)))
    run(steps)
    assert checks == ["an old one"]
    assert watch.pauses == []


def test_one_guess_from_many_places_is_checked_once(
    guard: Authenticator, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def steps() -> None:
        header = basic("ada", "123456")
        await asyncio.gather(*(refused(guard, header, f"192.0.2.{number}") for number in range(100)))
        assert len(guard._guesses._brake) == 100

    checks: list[str] = []
    monkeypatch.setattr(PasswordHash, "is_of", lambda own, text: bool(checks.append(text)))
    run(steps)
    assert checks == ["123456"]
    assert not guard._guesses._wrong_now


def test_a_client_that_goes_away_has_guessed_all_the_same(guard: Authenticator, watch: Watch) -> None:
    async def steps() -> None:
        for number in range(FREE_COUNT):
            guess = asyncio.create_task(guard.identify(basic("ada", f"guess {number}"), HERE))
            while not guard._guesses._turn.locked():
                await asyncio.sleep(0)
            guess.cancel()
            await asyncio.gather(guess, return_exceptions=True)
        await refused(guard, basic("ada", "guess"))

    run(steps)
    assert watch.pauses == [0.5]


def test_too_many_guesses_at_a_time_are_told_to_come_again(
    guard: Authenticator, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(guesses, "WAITING_MAX", 3)

    async def steps() -> None:
        headers = [basic("ada", f"guess {number}") for number in range(5)]
        answers = await asyncio.gather(
            *(refused(guard, header, f"192.0.2.{number}") for number, header in enumerate(headers))
        )
        assert [answer.wait_s is None for answer in answers] == [True, True, True, False, False]

    run(steps)
    assert guard.refused[Refusal.BUSY] == 2
    assert not guard._guesses._waiting


# -- the file changes --------------------------------------------------------------------------------------


async def until(claim: Callable[[], object]) -> None:
    async with asyncio.timeout(10):
        while not claim():
            await asyncio.sleep(0.001)


def keeping(guard: Authenticator, steps: Callable[[], Coroutine[Any, Any, None]]) -> None:
    async def kept() -> None:
        task = asyncio.create_task(guard.keep_current())
        try:
            await steps()
        finally:
            task.cancel()

    asyncio.run(kept())


def test_other_accounts_come_into_force_with_one_event_that_names_them(
    guard: Authenticator, watch: Watch, path: Path
) -> None:
    changed: list[int] = []
    guard.on_change(lambda: changed.append(guard.account_count))

    async def steps() -> None:
        ada = await guard.identify(basic("ada", "open sesame"), HERE)
        ci = await guard.identify("Bearer secret-token", HERE)
        assert guard.may(ada, Permission(Act.WRITE, "app/x"))
        assert guard.may(ci, Permission(Act.OPERATE))
        lines = path.read_text().replace("write app/", "read app/").partition("account ci")[0]
        path.write_text(lines + "account eve\n")
        await until(lambda: changed)
        assert not guard.may(ada, Permission(Act.WRITE, "app/x"))
        assert guard.may(ada, Permission(Act.READ, "app/x"))
        assert not guard.may(ci, Permission(Act.OPERATE))
        assert guard.recognise("Bearer secret-token", HERE) is None
        known = guard.recognise(basic("ada", "open sesame"), HERE)
        assert known is not None, "the password is the same"
        assert [str(right) for right in known.rights] == ["read app/"]

    keeping(guard, steps)
    assert changed == [2]
    assert watch.events == [("accounts-changed", {"added": "eve", "removed": "ci", "changed": "ada"})]


def test_an_account_with_another_password_has_to_prove_itself_again(guard: Authenticator, path: Path) -> None:
    changed: list[bool] = []
    guard.on_change(lambda: changed.append(True))

    async def steps() -> None:
        ada = await guard.identify(basic("ada", "open sesame"), HERE)
        await refused(guard, basic("ada", "another one"))
        write_accounts(path, ada=[password("another one"), "write app/"])
        await until(lambda: changed)
        assert not guard.may(ada, Permission(Act.READ, "app/x"))
        assert guard.recognise(basic("ada", "open sesame"), HERE) is None
        assert guard.may(
            await guard.identify(basic("ada", "another one"), HERE), Permission(Act.READ, "app/x")
        )

    keeping(guard, steps)


@pytest.mark.parametrize("trouble", ["missing", "broken", "empty"])
def test_a_file_that_cannot_be_used_leaves_the_last_accounts_in_force(
    guard: Authenticator, watch: Watch, path: Path, trouble: str
) -> None:
    good = path.read_text()

    async def steps() -> None:
        if trouble == "missing":
            path.unlink()
        else:
            path.write_text("nonsense" if trouble == "broken" else "")
        await until(lambda: watch.events)
        seen = len(watch.pauses)
        await until(lambda: len(watch.pauses) > seen + 20)
        assert guard.recognise("Bearer secret-token", HERE) is not None
        assert guard.has_refused
        path.write_text(good)
        await until(lambda: len(watch.events) > 1)
        assert not guard.has_refused

    keeping(guard, steps)
    assert [name for name, _ in watch.events] == ["accounts-refused", "accounts-changed"], "one event each"
    assert "the previous accounts stay in force" in str(watch.events[0][1]["reason"])


@pytest.mark.parametrize("end", ["write ap", "write", "write a"])
def test_a_file_that_is_cut_off_gives_no_more_rights_than_the_whole_one(
    guard: Authenticator, watch: Watch, path: Path, end: str
) -> None:
    async def steps() -> None:
        ada = await guard.identify(basic("ada", "open sesame"), HERE)
        half = path.read_text().partition("write app/")[0] + end
        path.write_text(half)
        await until(lambda: watch.events)
        assert not guard.may(ada, Permission(Act.WRITE, "apple"))
        path.write_text(half + "\n")
        await until(lambda: len(watch.events) > 1)
        assert guard.may(ada, Permission(Act.WRITE, "apple")) == "apple".startswith(end[6:])

    keeping(guard, steps)
    (first, said), (second, _) = watch.events
    assert (first, second) == ("accounts-refused", "accounts-changed")
    assert "line 3: the file may be truncated, because this line" in str(said["reason"])


@pytest.mark.parametrize("end", ["write app/", "write app/x", "read other/", "# done", "  "])
def test_a_last_line_without_an_end_is_otherwise_as_good_as_any(
    guard: Authenticator, watch: Watch, path: Path, end: str
) -> None:
    async def steps() -> None:
        path.write_text(f"account ada\n{password('another one')}\n{end}")
        await until(lambda: watch.events)

    keeping(guard, steps)
    assert [name for name, _ in watch.events] == ["accounts-changed"]


def test_a_hook_that_fails_does_not_end_the_watch(guard: Authenticator, path: Path) -> None:
    changed: list[int] = []

    def fail() -> None:
        raise RuntimeError

    guard.on_change(fail)
    guard.on_change(lambda: changed.append(guard.account_count))

    async def steps() -> None:
        for count in (1, 3):
            write_accounts(path, **{f"a{number}": [] for number in range(count)})
            await until(lambda: changed and changed[-1] == count)  # noqa: B023

    keeping(guard, steps)


def test_a_start_without_a_valid_file_fails_with_the_command_that_mends_it(
    tmp_path: Path, watch: Watch
) -> None:
    with pytest.raises(AccountsError, match="kvgossip account add"):
        Authenticator(tmp_path / "none", watch.report)
    (tmp_path / "empty").write_text("# nobody yet\n")
    with pytest.raises(AccountsError, match="kvgossip account add"):
        Authenticator(tmp_path / "empty", watch.report)
