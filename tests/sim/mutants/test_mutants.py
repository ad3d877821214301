"""Mutation testing: every mutant still applies to the source, and the runner reports correctly."""

from dataclasses import replace
from pathlib import Path

import pytest

from tests.simulation.__main__ import main
from tests.simulation.mutants import MUTANTS, find_mutant
from tests.simulation.mutants.runner import MutantResult, mutants_of, table, try_mutant
from tests.simulation.run import CHECKERS
from tests.simulation.world.mutant import PACKAGE, Mutant, MutantError
from tests.suites import cases


@cases("mutant", MUTANTS, ids=lambda mutant: mutant.name, quick=2)
def test_a_mutant_applies_exactly_once_and_compiles(mutant: Mutant) -> None:
    """If a line was changed that a mutant replaces, change the mutant in ``tests/simulation`` too."""
    assert mutant.old != mutant.new
    assert mutant.new in mutant.source()
    compile(mutant.source(), mutant.path, "exec")


def test_every_checker_has_a_mutant() -> None:
    targeted = {mutant.invariant for mutant in MUTANTS}
    assert {checker.__name__ for checker in CHECKERS} <= targeted
    assert {
        "KeysAdvance",
        "BootstrapEnds",
        "SpaceComesBack",
        "WritesReachZone",
        "ValuesArriveOnce",
    } <= targeted


@pytest.mark.slow
def test_mutant_is_caught_by_its_checker() -> None:
    mutant = find_mutant("acknowledged-before-commit")
    result = try_mutant(mutant, seeds=5)
    assert result.invariant == mutant.invariant == "DurableBeforeSeen"
    assert f"| {mutant.name} | `replica/replica.py` | DurableBeforeSeen | {result.seed} |" in table([result])


@pytest.mark.slow
def test_surviving_mutant_is_reported() -> None:
    harmless = Mutant(
        "harmless",
        "model/crdt/lww_register.py",
        "class LwwRegister",
        "class  LwwRegister",
        "Convergence",
        experiment="resets",  # a short one
    )
    result = try_mutant(harmless, seeds=1)
    assert result.invariant is None
    assert "**nobody**" in table([MutantResult(harmless, None, 1, 0.1)])


def test_stale_or_unknown_mutant_is_an_error() -> None:
    with pytest.raises(MutantError, match="0 times"):
        Mutant("gone", "model/crdt/lww_register.py", "no such text", "x", "Convergence").source()
    with pytest.raises(MutantError, match="choose from"):
        find_mutant("no-such-mutant")


def test_mutants_are_selected_by_file_or_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(PACKAGE.parent)
    of_replica = [mutant for mutant in MUTANTS if mutant.path == "replica/replica.py"]
    assert of_replica
    for name in ("kvgossip/replica/replica.py", "replica/replica.py", str(PACKAGE / "replica/replica.py")):
        assert mutants_of([name]) == of_replica
    assert mutants_of(["kvgossip/replica", "replica/replica.py"]) == [
        mutant for mutant in MUTANTS if mutant.path.startswith("replica/")
    ]
    assert mutants_of([]) == list(MUTANTS)


def test_the_table_is_rewritten_only_by_a_run_of_all_mutants(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(
        "tests.simulation.mutants.runner.try_mutant",
        lambda mutant: MutantResult(mutant, mutant.invariant, 0, 0.0),
    )
    count = len(mutants_of(["replica/replica.py"]))
    assert main(["mutants", "replica/replica.py"]) == 0
    assert capsys.readouterr().out.endswith(f"{count} of {count} mutants were caught\n")
    assert main(["mutants", "errors.py"]) == 0
    assert "no mutants" in capsys.readouterr().out
    assert main(["mutants", "replica/replika.py"]) == 1
    assert "replica/replika.py: " in capsys.readouterr().err
    assert not list(tmp_path.iterdir())

    assert main(["mutants", "replica/replica.py", "--out", "some.md"]) == 0
    assert Path("some.md").read_text().count(".py` |") == count
    assert main(["mutants"]) == 0
    assert Path("reports/mutants.md").read_text().count(".py` |") == len(MUTANTS)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "experiment", "statement", "error"),
    [
        ("acknowledged-before-commit", None, "stale_name()", "NameError"),
        ("acknowledged-before-commit", None, "import stale_module", "ModuleNotFoundError"),
        ("acknowledged-before-commit", None, "len(stale_keyword=1)", "TypeError"),
        ("acknowledged-before-commit", None, "not valid Python", "SyntaxError"),
        ("acknowledged-before-commit", "history", "self.stale_name()", "AttributeError"),
        ("acknowledged-before-commit", "one_server", "self.stale_name()", "AttributeError"),
        ("own-standing-taken-from-a-stranger", "loss", "stale_name()", "NameError"),
    ],
)
def test_a_mutant_that_cannot_run_is_an_error(
    name: str, experiment: str | None, statement: str, error: str
) -> None:
    mutant = find_mutant(name)
    source = (PACKAGE / mutant.path).read_text()
    rest = source[source.rindex("\n", 0, source.index(mutant.old)) + 1 :]
    indent = rest.removesuffix(rest.lstrip())
    with pytest.raises(MutantError, match=error):
        try_mutant(replace(mutant, old=rest, new=f"{indent}{statement}\n{rest}", experiment=experiment), 1)


@pytest.mark.parametrize(
    ("outcome", "message"),
    [
        ("Recorded", ""),
        ("Another", "not caught"),
        (None, "not caught"),
        ("error", "did not run"),
    ],
)
def test_a_replay_requires_the_recorded_checker_on_the_recorded_seed(
    outcome: str | None,
    message: str,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    tried = []

    def fake_run(mutant: Mutant, seeds: int) -> MutantResult:
        tried.append((mutant.first_seed, seeds))
        if outcome == "error":
            raise MutantError("NameError")
        invariant = mutant.invariant if outcome == "Recorded" else outcome
        return MutantResult(mutant, invariant, mutant.first_seed, 0.0)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("tests.simulation.mutants.runner.try_mutant", fake_run)
    assert main(["mutants", "--replay"]) == (1 if message else 0)
    assert message in capsys.readouterr().err
    assert tried == [(mutant.first_seed, 1) for mutant in MUTANTS]
    assert not list(tmp_path.iterdir())
