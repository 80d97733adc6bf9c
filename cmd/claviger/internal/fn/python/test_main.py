"""Tests of main.py. 'claviger fn test' runs the functions whose names begin with test. A test passes unless it raises."""

from claviger.testing import call, raises

TOKEN = "a token for tests"


def test_an_entry_is_kept() -> None:
    call("add", TOKEN, "example.org", "ada", "hunter2")
    assert call("get", TOKEN, "example.org") == {"user": "ada", "password": "hunter2"}
    assert call("sites", TOKEN) == ["example.org"]


def test_another_token_is_refused() -> None:
    call("add", TOKEN, "example.org", "ada", "hunter2")
    with raises(match="wrong token"):
        call("get", "another token", "example.org")
