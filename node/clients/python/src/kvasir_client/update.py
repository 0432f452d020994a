"""Updates: a read, the application's change, and a write of the result."""

import random
import time
from typing import Any

from .arguments import as_bytes, check
from .errors import ConditionFailedError, KvasirError, NoOwnerError
from .failover import MAX_BACKOFF, Failover, Operation
from .model import Change, Data, Entry, Merge
from .operations import EPOCH, MILLISECOND, READ, VALUE, WRITE, Options, entry_of, get, pick, read, settings, write

TIMEOUTS = 3
"""An update competes with other writers for this many of the client's timeouts."""


def update(failover: Failover, bucket: str, key: Data, change: Change, merge: Merge | None, options: Options) -> Operation[bytes]:
    check(options, READ | WRITE | VALUE | {"keep_ttl"})
    if merge is not None and not callable(merge):
        raise TypeError(f"merge must be a function, not {type(merge).__name__}")
    if merge is None or (entry := (yield from read_siblings(failover, bucket, key, options))) is None:
        # The condition is checked among the owners, so it must come from them.
        return (yield from update_atomically(failover, bucket, key, change, {**options, "sloppy": False}))
    value = as_bytes(change(entry.merged(merge)))
    yield from write(failover, bucket, key, value, inherit(entry, options) | {"context": entry.context})
    return value


def read_siblings(failover: Failover, bucket: str, key: Data, options: Options) -> Operation[Entry | None]:
    """Returns what can be found of the key, or None if the bucket would keep only one of two concurrent writes."""
    response = None
    try:
        response = yield from read(failover, bucket, key, options)
        entry = entry_of(response, {"sloppy": True})
    except NoOwnerError:
        # Whatever the owners hold becomes a sibling of the write.
        entry = Entry(())
    return entry if (yield from settings(failover, bucket, response)).keeps_siblings else None


def update_atomically(failover: Failover, bucket: str, key: Data, change: Change, options: Options) -> Operation[bytes]:
    deadline, spread = time.monotonic() + TIMEOUTS * failover.timeout, 1
    while (started := time.monotonic()) < deadline:
        response = yield from read(failover, bucket, key, options)
        entry = entry_of(response, options)
        if not (yield from settings(failover, bucket, response)).is_atomic:
            raise KvasirError(f"this update needs atomic writes: kvasir bucket set {bucket} --atomic conditional")
        value = as_bytes(change(entry.value))
        if (yield from compare_and_set(failover, bucket, key, entry, value, options)):
            return value
        # The pause grows with the time of an attempt, and so with the number of competitors.
        spread = min(2 * spread, 32)
        yield random.uniform(0.1, 1) * min(spread * (time.monotonic() - started), MAX_BACKOFF)
    raise ConditionFailedError("the key kept changing: try again", "precondition_failed")


def compare_and_set(failover: Failover, bucket: str, key: Data, entry: Entry, value: bytes, options: Options) -> Operation[bool]:
    """Writes if the key is still as in `entry`. After an unknown outcome, sends the same write again while the key is
    unchanged: only one of them can meet the condition. Once it has changed, nothing shows by whom."""
    conditional = inherit(entry, options) | {"if_match": entry.etag, "if_absent": not entry.etag}
    deadline, unknown = time.monotonic() + failover.timeout, None
    while not unknown or time.monotonic() < deadline:
        try:
            if unknown and version((yield from get(failover, bucket, key, pick(options, READ)))) != version(entry):
                break
            yield from write(failover, bucket, key, value, conditional)
            return True
        except KvasirError as error:
            if error.may_be_stored:
                unknown = error
            elif unknown:
                break
            elif isinstance(error, ConditionFailedError):
                return False
            else:
                raise
        yield MAX_BACKOFF / 10
    raise unknown


def version(entry: Entry) -> str | None:
    """A missing key has no ETag, but its context shows a write that was deleted again."""
    return entry.etag or entry.context


def inherit(entry: Entry, options: Options) -> dict[str, Any]:
    """Returns the options of the write that replaces `entry`."""
    inherited = {"content_type": entry.siblings[0].content_type if entry.siblings else None, **options}
    if options.get("keep_ttl") and entry.expires:
        return inherited | {"ttl": None, "expires_ms": (entry.expires - EPOCH) // MILLISECOND}
    return inherited
