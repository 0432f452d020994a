"""Client for Kvasir, a leaderless key-value store. Durations are in seconds."""

from .aio import AsyncClient
from .blocking import Client
from .errors import (
    ClosedError,
    ConditionFailedError,
    ConflictError,
    KvasirError,
    LockError,
    LockLostError,
    NoOwnerError,
    UnavailableError,
)
from .lock import Lock
from .model import BatchItem, BatchResult, Entry, Value, WriteResult

__all__ = [
    "AsyncClient",
    "BatchItem",
    "BatchResult",
    "Client",
    "ClosedError",
    "ConditionFailedError",
    "ConflictError",
    "Entry",
    "KvasirError",
    "Lock",
    "LockError",
    "LockLostError",
    "NoOwnerError",
    "UnavailableError",
    "Value",
    "WriteResult",
]
