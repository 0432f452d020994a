"""Checks of the application's arguments. They are used as given or refused, never converted."""

import math
from collections.abc import Mapping
from decimal import Decimal
from numbers import Real
from typing import Any

TEXT = str | bytes
TYPES: dict[str, Any] = {"context": TEXT, "content_type": TEXT, "if_match": TEXT, "if_absent": bool, "keep_ttl": bool}


def as_bytes(data: object, name: str = "a value") -> bytes:
    if not isinstance(data, str | bytes | bytearray | memoryview):
        raise TypeError(f"{name} must be str or bytes, not {type(data).__name__}")
    return data.encode() if isinstance(data, str) else bytes(data)


def seconds(value: object, name: str, least: float = 0.001) -> float:
    if isinstance(value, bool) or not isinstance(value, Real | Decimal):
        raise TypeError(f"{name} must be a number of seconds, not {type(value).__name__}")
    if not float(value) >= least:
        raise ValueError(f"{name} must be at least {least} s, not {value}")
    return float(value)


def check(options: Mapping[str, Any], known: set[str]) -> None:
    """A misspelt option could turn a conditional write into a blind one. None means that an option is not set."""
    if unknown := options.keys() - known:
        raise TypeError(f"unknown option {min(unknown)!r}: expected one of {', '.join(sorted(known))}")
    if "if_match" in options and not options["if_match"]:
        raise ValueError("if_match is empty: use if_absent=True to write a key that is missing")
    for name, value in options.items():
        if value is not None and not isinstance(value, TYPES.get(name, object)):
            raise TypeError(f"{name} must be {'bool' if TYPES[name] is bool else 'str'}, not {type(value).__name__}")
    if options.get("ttl") is not None and math.isinf(seconds(options["ttl"], "ttl")):
        raise ValueError("ttl must be finite: omit it to use the bucket's")


def check_delete(options: Mapping[str, Any]) -> None:
    if "context" in options and not options["context"]:
        raise ValueError("context is empty, so the read found nothing to delete: omit it to delete any value")
