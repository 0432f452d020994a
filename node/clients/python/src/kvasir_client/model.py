"""Values, results and options."""

from base64 import b64decode
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal, Required, TypedDict

from .arguments import as_bytes
from .errors import ConflictError, KvasirError

Data = str | bytes
"""A key or value. Text is sent as UTF-8."""
Level = Literal["one", "quorum", "all", "local_one", "local_quorum", "each_quorum"] | int
Merge = Callable[[list[bytes]], Data]
Change = Callable[[bytes | None], Data]


@dataclass(frozen=True)
class Value:
    data: bytes
    content_type: str | None = None

    @classmethod
    def from_json(cls, sibling: dict[str, Any]) -> Value:
        return cls(b64decode(sibling["value_b64"]), sibling.get("content_type"))


@dataclass(frozen=True)
class Entry:
    """A key as one read found it: missing, with one value, or with concurrent siblings."""

    siblings: tuple[Value, ...]
    context: str | None = None
    """Pass this to a write that replaces these values."""
    etag: str | None = None
    reached_owner: bool = True
    """If false, only fallback replicas responded, and the values may be outdated."""
    expires: datetime | None = None
    """When the last of the values expires, if all do."""

    @property
    def value(self) -> bytes | None:
        """The only value, or None if the key is missing. Siblings raise `ConflictError`."""
        return self.merged(None)

    def merged(self, merge: Merge | None) -> bytes | None:
        """Like `value`, but resolves siblings with `merge`."""
        values = [sibling.data for sibling in self.siblings]
        if len(values) <= 1:
            return values[0] if values else None
        if merge is None:
            raise ConflictError(f"the key has {len(values)} concurrent values: pass a merge function", "siblings")
        return as_bytes(merge(values))


@dataclass(frozen=True)
class WriteResult:
    context: str | None
    etag: str | None
    """Only conditional puts return one."""
    fence: int | None = None
    """Of an atomic put: a number above those of the key's earlier ones."""


@dataclass(frozen=True)
class BatchResult:
    """The outcome of one batch item. A write's entry has no values."""

    entry: Entry | None
    error: KvasirError | None


class BatchItem(TypedDict, total=False):
    op: Required[Literal["get", "put", "delete"]]
    bucket: Required[str]
    key: Required[Data]
    value: Data
    content_type: str
    context: str | None
    ttl: float
    if_match: str
    if_absent: bool


class ReadOptions(TypedDict, total=False):
    r: Level
    sloppy: bool


class WriteOptions(TypedDict, total=False):
    w: Level
    sloppy: bool
    durability: Literal["memory", "periodic", "group", "each"]


class BatchOptions(ReadOptions, WriteOptions, total=False):
    pass


class ValueOptions(WriteOptions, total=False):
    ttl: float
    content_type: str


class UpdateOptions(ReadOptions, ValueOptions, total=False):
    keep_ttl: bool
    """Keeps the key's expiry. `ttl` then applies only if it has none."""


class DeleteOptions(WriteOptions, total=False):
    context: str | None
    if_match: str


class PutOptions(DeleteOptions, ValueOptions, total=False):
    if_absent: bool
