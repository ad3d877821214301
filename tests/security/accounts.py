"""Test support: accounts files whose password hashes are cheap to verify."""

from base64 import b64encode
from pathlib import Path

from kvgossip.security.auth.password_hash import PasswordHash, token_hash


def password(text: str) -> str:
    """Return the accounts file line for a password."""
    return f"password {PasswordHash.from_password(text, log_n=1, r=1, p=1)}"


def token(text: str) -> str:
    """Return the accounts file line for a token."""
    return f"token {token_hash(text)}"


def write_accounts(path: Path, **accounts: list[str]) -> Path:
    """Write a file of accounts, each with its lines: ``ada=[password("sesame"), "write app/"]``."""
    lines = [line for name, body in accounts.items() for line in (f"account {name}", *body)]
    path.write_text("\n".join(lines) + "\n")
    return path


def basic(name: str, secret: str, encoding: str = "utf-8") -> str:
    """Return a Basic ``Authorization`` header for a name and its password or token."""
    return f"Basic {b64encode(f'{name}:{secret}'.encode(encoding)).decode()}"
