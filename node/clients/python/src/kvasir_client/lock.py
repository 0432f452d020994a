"""A lock: a key with a TTL, which only conditional puts change. Its value is a random ID, and
after a space the holder's name, if it has one.

The holder measures the TTL on its own clock, from before it sent the put. It therefore gives up
before the cluster lets another client in.
"""

import math
import random
import time
import uuid
from contextlib import suppress
from dataclasses import replace
from typing import Protocol

from . import operations
from .arguments import as_bytes, seconds
from .errors import ConditionFailedError, KvasirError, LockError, LockLostError, UnavailableError
from .failover import Failover, Operation
from .model import Entry

USABLE_TTL = 0.9
"""The rest allows for skew between the nodes' clocks."""
CHECK_INTERVAL = 0.05
"""How often a holder checks for the loss of its lock, apart from the renewal, which can be stuck."""
UNDECIDED = "too few nodes responded, or others were faster"


class Lock(Protocol):
    @property
    def held(self) -> bool:
        """Whether the lock is still held."""

    @property
    def fence(self) -> int:
        """A number above those of all earlier holders."""


def read(failover: Failover, bucket: str, key: str) -> Operation[Entry]:
    return operations.get(failover, bucket, key, {"r": "quorum", "sloppy": False})


def holder_name(entry: Entry) -> str | None:
    return entry.siblings[0].data.decode(errors="replace").split(" ", 1)[-1] if entry.siblings else None


class Lease:
    def __init__(self, failover: Failover, bucket: str, key: str, ttl: float, name: str | None) -> None:
        ttl = seconds(ttl, "the ttl of a lock", 1)
        # One frozen node must not use up the time for a renewal.
        self._failover = replace(failover, attempt_timeout=min(failover.attempt_timeout, ttl / 6))
        self._bucket, self._key, self._ttl = bucket, key, ttl
        self._holder = uuid.uuid4().hex.encode() + (b"" if name in (None, "") else b" " + as_bytes(name, "name"))
        self._fence: int | None = None
        self._etag: str | None = None
        self._valid_until = self._valid_until_wall = 0.0
        self._has_ended = self.was_kept = False
        self.may_be_stored = False
        """Whether the key may be this holder's, or become so by a put that is under way."""

    @property
    def held(self) -> bool:
        # The monotonic clock stops while the machine is suspended.
        self._has_ended |= time.monotonic() >= self._valid_until or time.time() >= self._valid_until_wall
        return not self._has_ended

    @property
    def fence(self) -> int:
        if self._fence is None:
            raise LockError("the node sent no fencing number: upgrade the cluster to feature level 9")
        return self._fence

    def end(self) -> None:
        self._has_ended = True

    def leave(self) -> None:
        """Ends the holder's use of the lock, and records whether it lasted that long."""
        self.was_kept = self.held
        self.end()

    def check_kept(self) -> None:
        if not self.was_kept:
            raise LockLostError(f"the lock {self._key} was lost while it was in use")

    def cancelled(self) -> LockError:
        return LockError(f"the wait for the lock {self._key} was cancelled")

    def acquire(self, timeout: float | None) -> Operation[None]:
        timeout = math.inf if timeout is None else seconds(timeout, "timeout", -math.inf)
        deadline, is_atomic = time.monotonic() + timeout, False
        while True:
            is_atomic = is_atomic or (yield from self._check_bucket())
            # A put with an unknown outcome may have succeeded, so the holder may be this client.
            entry = (yield from self._read(self._short_deadline())) if is_atomic else None
            if self._has_ended:
                raise self.cancelled()
            if entry and (not entry.siblings or self._is_mine(entry)):
                self._etag = entry.etag if entry.siblings else None
                if (yield from self._put(self._short_deadline())):
                    return
                entry = None
            if (left := deadline - time.monotonic()) <= 0:
                cause = f"another client holds it: {holder_name(entry)!r}" if entry else UNDECIDED
                raise LockError(f"the lock {self._key} was not acquired within {timeout} s: {cause}")
            yield random.uniform(0.005, 0.05)
            if entry:
                with suppress(UnavailableError):
                    failover = self._until(self._short_deadline())
                    yield from operations.poll(failover, self._bucket, self._key, entry, min(left, 5), {})

    def _check_bucket(self) -> Operation[bool]:
        """Raises unless conditional writes are atomic. Returns False if no node responds."""
        try:
            settings = yield from operations.settings(self._until(self._short_deadline()), self._bucket)
        except UnavailableError:
            return False
        if not settings.is_atomic:
            raise self._not_atomic()
        return True

    def _not_atomic(self) -> LockError:
        return LockError(f"a lock needs atomic writes: kvasir bucket set {self._bucket} --atomic conditional")

    def renew(self) -> Operation[bool]:
        while self.held:
            # Even a refused token may be valid again before the TTL ends.
            with suppress(KvasirError):
                if (yield from self._put(self._valid_until)):
                    return True
                if (yield from self._refresh(self._valid_until)) is False:
                    break
            yield 0.05
        self.end()
        return False

    def release(self) -> Operation[None]:
        """Deletes the key if it is still this holder's. If that fails, it expires."""
        deadline = self._short_deadline()
        with suppress(KvasirError):
            while self.may_be_stored and time.monotonic() < deadline:
                with suppress(ConditionFailedError, UnavailableError):
                    if self._etag:
                        yield from operations.delete(self._until(deadline), self._bucket, self._key, {"if_match": self._etag})
                        break
                if (yield from self._refresh(deadline)) is False:
                    break
                yield 0.05
        self.may_be_stored = False

    def _put(self, deadline: float) -> Operation[bool]:
        sent, sent_wall = time.monotonic(), time.time()
        options = {"ttl": self._ttl, **({"if_match": self._etag} if self._etag else {"if_absent": True})}
        # Set before the check, so that a thread that ends the lease either stops this put or knows of it.
        earlier, self.may_be_stored = self.may_be_stored, True
        if self._has_ended:
            return False
        try:
            result = yield from operations.put(self._until(deadline), self._bucket, self._key, self._holder, options)
        except (ConditionFailedError, UnavailableError) as error:
            self.may_be_stored = earlier or error.may_be_stored
            return False
        # Only an atomic put returns an ETag, and the setting may have changed since the check.
        if not result.etag:
            self.end()
            raise self._not_atomic()
        self._etag = result.etag
        if time.monotonic() >= deadline:
            return False
        self._fence = self._fence or result.fence
        self._valid_until, self._valid_until_wall = (at + USABLE_TTL * self._ttl for at in (sent, sent_wall))
        return True

    def _refresh(self, deadline: float) -> Operation[bool | None]:
        """Reads the current ETag. Returns whether the key is this holder's, or None if unknown."""
        entry = yield from self._read(deadline)
        if entry and self._is_mine(entry):
            self._etag = entry.etag
        return None if entry is None else self._is_mine(entry)

    def _read(self, deadline: float) -> Operation[Entry | None]:
        try:
            return (yield from read(self._until(deadline), self._bucket, self._key))
        except UnavailableError:
            return None

    def _is_mine(self, entry: Entry) -> bool:
        return [sibling.data for sibling in entry.siblings] == [self._holder]

    def _short_deadline(self) -> float:
        """Leaves time to get past a frozen node, and is at most half the TTL."""
        return time.monotonic() + 3 * self._failover.attempt_timeout

    def _until(self, deadline: float) -> Failover:
        return replace(self._failover, timeout=deadline - time.monotonic())
