"""The errors of the client."""

from typing import Any

OWNERS_UNREACHABLE = "owners_unreachable"


class KvasirError(Exception):
    """A failed request. If `may_be_stored` is true, the write may take effect all the same."""

    def __init__(self, message: str, code: str | None = None, may_be_stored: bool = False) -> None:
        super().__init__(message + ("; the write may be stored" if may_be_stored else ""))
        self.code = code
        self.may_be_stored = may_be_stored


class UnavailableError(KvasirError):
    """No node served the request before the deadline, or repeating it would not be safe."""


class NoOwnerError(UnavailableError):
    """A read, listing or delete reached too few owners, so it is unknown whether a key exists."""


class ConditionFailedError(KvasirError):
    """`if_match` or `if_absent` did not hold, or an update lost to others. Nothing was written."""


class ConflictError(KvasirError):
    """The key has several concurrent values, and no merge function was given."""


class LockError(KvasirError):
    """The lock was not acquired."""


class LockLostError(LockError):
    """The lock ended before its holder released it."""


class ClosedError(KvasirError, RuntimeError):
    """The client was closed."""

    def __init__(self, message: str = "the client is closed", code: str | None = None, may_be_stored: bool = False) -> None:
        super().__init__(message, code, may_be_stored)


def from_problem(status: int, problem: dict[str, Any], earlier_may_be_stored: bool = False) -> KvasirError:
    """Converts an error response of the HTTP API."""
    kind = ConditionFailedError if status == 412 else UnavailableError if is_transient(status) else KvasirError
    if problem.get("code") == OWNERS_UNREACHABLE:
        kind = NoOwnerError
    if problem.get("code") == "deadline":
        problem = problem | {"hint": "Try again, or raise the client's attempt_timeout and timeout"}
    message = f"{problem.get('code', status)}: " + ". ".join(filter(None, [problem.get("detail"), problem.get("hint")]))
    return kind(message, problem.get("code"), earlier_may_be_stored or problem.get("may_be_stored", False))


def is_transient(status: int) -> bool:
    return status in (429, 500, 502, 503, 504)
