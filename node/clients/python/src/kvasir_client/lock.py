"""A lock: a key with a TTL, whose value names its holder and which only conditional puts change.

The holder measures the TTL on its own clock, from before it sent the put. It therefore gives up
before the cluster lets another client in.
"""

import random
import time
import uuid
from contextlib import suppress
from dataclasses import replace
from typing import Protocol

from . import operations
from .errors import ConditionFailedError, KvasirError, LockError, UnavailableError
from .failover import Call, Failover, Operation
from .model import Entry

USABLE_TTL = 0.9
"""The rest allows for skew between the nodes' clocks."""
CHECK_INTERVAL = 0.05
"""How often a holder checks for the loss of its lock, apart from the renewal, which can be stuck."""


class Lock(Protocol):
    @property
    def held(self) -> bool:
        """Whether the lock is still held."""


class Lease:
    def __init__(self, failover: Failover, bucket: str, key: str, ttl: float) -> None:
        if ttl < 1:
            raise ValueError("the ttl of a lock must be at least 1 second")
        # One frozen node must not use up the time for a renewal.
        self._failover = replace(failover, attempt_timeout=min(failover.attempt_timeout, ttl / 6))
        self._bucket, self._key, self._ttl = bucket, key, ttl
        self._holder = uuid.uuid4().hex.encode()
        self._etag: str | None = None
        self._valid_until = self._valid_until_wall = 0.0
        self._has_ended = False

    @property
    def held(self) -> bool:
        # The monotonic clock stops while the machine is suspended.
        self._has_ended |= time.monotonic() >= self._valid_until or time.time() >= self._valid_until_wall
        return not self._has_ended

    def end(self) -> None:
        self._has_ended = True

    def acquire(self, timeout: float) -> Operation[None]:
        deadline, is_atomic = time.monotonic() + timeout, False
        while True:
            is_atomic = is_atomic or (yield from self._check_bucket())
            # A put with an unknown outcome may have succeeded, so the holder may be this client.
            entry = (yield from self._read(self._short_deadline())) if is_atomic else None
            if entry and (not entry.siblings or self._is_mine(entry)):
                self._etag = entry.etag if entry.siblings else None
                if (yield from self._put(self._short_deadline())):
                    return
                entry = None
            if (left := deadline - time.monotonic()) <= 0:
                cause = "another client holds it" if entry else "too few nodes responded, or others were faster"
                raise LockError(f"the lock {self._key} was not acquired within {timeout} s: {cause}")
            yield random.uniform(0.005, 0.05)
            if entry:
                with suppress(UnavailableError):
                    failover = self._until(self._short_deadline())
                    yield from operations.poll(failover, self._bucket, self._key, entry, min(left, 5), {})

    def _check_bucket(self) -> Operation[bool]:
        """Raises unless conditional writes are atomic. Returns False if no node responds."""
        call = Call("GET", "/v1/buckets" + operations.path(self._bucket))
        try:
            response = yield from self._until(self._short_deadline()).send(call)
        except UnavailableError:
            return False
        if response.json()["settings"].get("atomic", "off") == "off":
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
        while time.monotonic() < deadline:
            try:
                yield from operations.write(self._until(deadline), self._bucket, self._key, None, {"if_match": self._etag})
                return
            except (ConditionFailedError, UnavailableError):
                if (yield from self._refresh(deadline)) is False:
                    return
            except KvasirError:
                return
            yield 0.05

    def _put(self, deadline: float) -> Operation[bool]:
        sent, sent_wall = time.monotonic(), time.time()
        options = {"ttl": self._ttl, **({"if_match": self._etag} if self._etag else {"if_absent": True})}
        try:
            result = yield from operations.put(self._until(deadline), self._bucket, self._key, self._holder, options)
        except (ConditionFailedError, UnavailableError):
            return False
        # Only an atomic put returns an ETag, and the setting may have changed since the check.
        if not result.etag:
            self.end()
            raise self._not_atomic()
        self._etag = result.etag
        if time.monotonic() >= deadline:
            return False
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
            return (yield from operations.get(self._until(deadline), self._bucket, self._key, {"r": "quorum", "sloppy": False}))
        except UnavailableError:
            return None

    def _is_mine(self, entry: Entry) -> bool:
        return [sibling.data for sibling in entry.siblings] == [self._holder]

    def _short_deadline(self) -> float:
        """Leaves time to get past a frozen node, and is at most half the TTL."""
        return time.monotonic() + 3 * self._failover.attempt_timeout

    def _until(self, deadline: float) -> Failover:
        return replace(self._failover, timeout=deadline - time.monotonic())
